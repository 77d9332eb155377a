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
	h := History{Prefix: "p", Messages: 5, Topics: 2, Size: MinSize, id: "x"}
	return newMember(1, h.Parts(2)[1], liveStream{Subtree: "p/live", Clients: 2, Size: MinSize}, func() {})
}

func TestMemberNoticesEachMistake(t *testing.T) {
	play := func(script string) error {
		m := newTestMember()
		payload := func(n int) []byte { return appendPayload(nil, n, MinSize) }
		message := func(topic string, payload []byte) func() error {
			return func() error { return m.receive(1, topic, payload) }
		}
		steps := map[string]func() error{
			"old1":    message(m.part.Filter, payload(1)),
			"old3":    message(m.part.Filter, payload(3)),
			"damaged": message(m.part.Filter, append(payload(3)[:MinSize-1], '!')),
			"new1":    message(m.liveTopic, payload(1)),
			"new3":    message(m.liveTopic, payload(3)),
			"end":     message(m.liveTopic, endMarker(2)),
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

	m := newTestMember()
	err := HTTP{Addresses: []string{server.Listener.Addr().String()}}.follow(t.Context(), m)
	if !strings.Contains(fmt.Sprint(err), "DENIED") || m.retries != 2 {
		t.Errorf("got %v after %d retries, want DENIED after 2", err, m.retries)
	}
}

// TestLatencyCountsFromDueTime answers three messages a minute after the start, as if the cluster had stalled.
func TestLatencyCountsFromDueTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := probe{liveStream: liveStream{Rate: 1, Baseline: 20 * time.Second}, begun: time.Now().Add(-time.Minute)}
		h := newHistograms()
		for _, n := range []int{0, 10, 40} { // in the margin, in the baseline, and beside the crowd
			p.record(h, n)
		}

		if got := h.phases(); int(got.Before.Max) != 50 || int(got.During.Max) != 20 {
			t.Errorf("got %v s before and %v s during the crowd, want 50 and 20", got.Before.Max, got.During.Max)
		}
	})
}
