package raftfsm

import (
	"testing"

	"chorale/internal/message"
)

func TestReservedBytes(t *testing.T) {
	f := newFixture(t, 1<<20)
	publish := func(name string, payloadBytes int) int64 {
		draft := message.Draft{Payload: make([]byte, payloadBytes)}
		f.outcomes(1, batchWithWrites(0, []message.Entry{{Topic: name, Draft: draft}}))
		return int64(draft.EncodedBytes() + len(name))
	}
	expect := func(after string, want int64) {
		t.Helper()
		got, snapshot := f.fsm.ReservedBytes(), f.snapshot()
		f.open()
		if err := f.restore(snapshot); err != nil {
			t.Fatal(err)
		}
		if restored := f.fsm.ReservedBytes(); got != want || restored != want {
			t.Errorf("after %s: got %d bytes, and %d after a restore; want %d", after, got, restored, want)
		}
	}

	publish("a", 50)
	expect("an ordinary message", 0)

	publish("_retained/a", 90)
	a, b := publish("_retained/a", 10), publish("_retained/b", 30)
	expect("a replacement", a+b)

	publish("_retained/a", 0)
	expect("an empty message", b)

	f.must(Encode(Delete{Filter: "b", AsOf: f.fsm.End()}))
	expect("a deletion", 0)
}
