package report

import (
	"strings"
	"testing"
	"time"

	"chorale/jepsen/check/judge"
	"chorale/jepsen/history"
)

func TestLongestPause(t *testing.T) {
	const s = time.Second
	r := &Run{Length: time.Minute, Evidence: judge.Evidence{History: &history.History{Pauses: []history.Pause{
		{Client: "short", From: 11 * s, To: 12 * s},
		{Client: "long", From: 12 * s, To: 19 * s},
		{Client: "later", From: 30 * s, To: 50 * s},
	}}}}

	for _, c := range []struct {
		name         string
		began, ended time.Duration
		want         ClientPause
	}{
		{"the pause outlasts the fault", 10 * s, 13 * s, ClientPause{"long", 7 * s}},
		{"the pause has begun earlier", 17 * s, 25 * s, ClientPause{"long", 2 * s}},
	} {
		e := &Event{Began: c.began, Ended: c.ended}
		r.Events = append(r.Events, e)
		if got := r.LongestPause(e); got == nil || *got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
	if got := r.LongestPause(&Event{Began: 20 * s, Ended: 29 * s}); got != nil {
		t.Errorf("between the pauses: got %v", got)
	}

	r.Judge()
	var page strings.Builder
	if err := r.WritePage(&page); err != nil || !strings.Contains(page.String(), `7.0 s <span class="dim">long<`) {
		t.Errorf("the page lacks the pause; error %v", err)
	}
}
