package crowd

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// The drill runs against a real node in cmd/chorale/testdata/bench.txtar.

// newTestMember returns the second of two clients. Its old and its new messages both have the numbers 1 and 3.
func newTestMember() *member {
	h := History{Prefix: "p", Messages: 5, Topics: 2, Size: MinSize, ID: "x"}
	s := liveStream{Stream: Stream{Shape: Shape{Topics: 2, Subtrees: 2}, Root: "p/live", Size: MinSize}}
	return &member{index: 1, part: h.Parts(2)[1], stream: &schedule{liveStream: s, topics: s.names()}, onLive: func() {}}
}

// TestBusyMemberIsLiveOnlyNearTheEnd has a client of the odd messages. It starts when message 5 is due.
func TestBusyMemberIsLiveOnlyNearTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := liveStream{Stream: Stream{Shape: Shape{Rate: 1, Topics: 4, Subtrees: 2}, Root: "p", Size: MinSize}, Busy: true}
		m := member{index: 3, stream: &schedule{s, s.names(), time.Now().Add(-5 * time.Second)}, onLive: func() {}}

		if err := m.caughtUp(); err != nil || m.live {
			t.Fatalf("4 s behind: live is %v, error %v", m.live, err)
		}
		if err := m.Receive(1, "p/000001/0", s.AppendPayload(nil, 1)); err != nil || m.live {
			t.Fatalf("2 s behind: live is %v, error %v", m.live, err)
		}
		if m.Receive(2, "p/000001/0", s.AppendPayload(nil, 3)) == nil {
			t.Fatal("no error for the wrong topic of the right subtree")
		}
		if err := m.Receive(2, "p/000001/1", s.AppendPayload(nil, 3)); err != nil || !m.live {
			t.Fatalf("not behind: live is %v, error %v", m.live, err)
		}
	})
}

func TestMemberNoticesEachMistake(t *testing.T) {
	play := func(script string) error {
		m := newTestMember()
		payload := func(n int) []byte { return appendPayload(nil, n, MinSize) }
		message := func(topic string, payload []byte) func() error {
			return func() error { return m.Receive(1, topic, payload) }
		}
		steps := map[string]func() error{
			"old1":    message(m.part.Filter, payload(1)),
			"old3":    message(m.part.Filter, payload(3)),
			"damaged": message(m.part.Filter, append(payload(3)[:MinSize-1], '!')),
			"new1":    message("p/live/000001", payload(1)),
			"new3":    message("p/live/000001", payload(3)),
			"end":     message("p/live/000001", endMarker(2)),
			"live":    m.caughtUp,
		}

		for step := range strings.FieldsSeq(script) {
			if err := steps[step](); err != nil {
				return err
			}
		}
		return nil
	}

	if err := play("old1 old3 new1 live new3 live end"); err != nil {
		t.Fatal(err)
	}
	for _, script := range []string{
		"old3", "old1 old1", "old1 damaged", "old1 new3", "old1 live", "old1 end", "old1 old3 old1", "old1 old3 new3",
		"old1 old3 new1 new1", "old1 old3 live new1 end", "old1 old3 new1 new3 end",
	} {
		if play(script) == nil {
			t.Errorf("%s: no error", script)
		}
	}
}

func TestHTTPResumesUntilAnErrorIsFinal(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, map[string]string{
			"":  `{"event":"opened","position":"a"} {"event":"mess`,
			"a": `{"event":"progress","position":"b"} {"event":"error","code":"UNAVAILABLE","retry":true}`,
			"b": `{"event":"error","code":"DENIED"}`,
		}[r.FormValue("position")])
	}))
	defer server.Close()

	retries, err := HTTP{Addresses: []string{server.Listener.Addr().String()}}.follow(t.Context(), 0, newTestMember())
	if !strings.Contains(fmt.Sprint(err), "DENIED") || retries != 2 {
		t.Errorf("got %v after %d retries, want DENIED after 2", err, retries)
	}
}

// TestLatencyCountsFromDueTime answers three messages a minute after the start, as if the cluster had stalled.
func TestLatencyCountsFromDueTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := liveStream{Stream: Stream{Shape: Shape{Rate: 1}}, Baseline: 20 * time.Second}
		p := probe{liveStream: s, begun: time.Now().Add(-time.Minute)}
		h := newHistograms()
		for _, n := range []int{0, 10, 40} { // in the margin, in the baseline, and beside the crowd
			p.record(h, n)
		}

		if got := h.phases(); int(got.Before.Max) != 50 || int(got.During.Max) != 20 {
			t.Errorf("got %v s before and %v s during the crowd, want 50 and 20", got.Before.Max, got.During.Max)
		}
	})
}
