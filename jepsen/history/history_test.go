package history

import "testing"

func TestClock(t *testing.T) {
	var r Recorder
	ab := r.AtomicBatch(AtomicBatch{Client: 1, Number: 1, Messages: []Draft{{Topic: "a/b", Body: []byte("x")}}})
	first := r.Invoke(ab, "n1")
	r.Fault(5, "crash n1")
	r.Answer(first, Attempt{Result: Stored, Seq: 7})
	r.Invoke(ab, "n2")
	h := r.History()
	a := h.Attempts[0]
	f := h.Faults[0]
	b := h.Attempts[1]
	if !(a.Invoke < f.At && f.At < a.Return && a.Return < b.Invoke) {
		t.Fatalf("got moments out of order: %+v %+v %+v", a, f, b)
	}
	if b.Result != Unknown || b.Return != 0 {
		t.Fatalf("attempt without an answer: got %+v", b)
	}
}
