package judge

import (
	"strings"
	"testing"
	"time"

	"chorale/jepsen/history"
)

// steadySoak returns a soak with 100 samples, in which each resource stays at 100.
func steadySoak(length time.Duration) *Soak {
	s := &Soak{Began: time.Hour, Ended: time.Hour + length, Alerts: &Alerts{Rules: 1}}
	for at := s.Began; at < s.Ended; at += length / 100 {
		u := Usage{At: at, Values: map[Resource]float64{Nodes: 3}}
		for _, m := range margins {
			u.Values[m.resource] = 100
		}
		s.Usage = append(s.Usage, u)
		s.Alerts.Polls = append(s.Alerts.Polls, at)
	}
	return s
}

func judgeSoak(s *Soak) Judgment {
	e := validEvidence()
	e.Soak = s
	return Judge(e)
}

func set(samples []Usage, r Resource, value float64) {
	for _, u := range samples {
		u.Values[r] = value
	}
}

func TestEachResourceCanLeak(t *testing.T) {
	for _, r := range []Resource{
		Heap, OffHeap, Goroutines, Sockets, OpenFiles, DiskFiles, MetricSeries, ClientGoroutines, ClientFiles,
	} {
		s := steadySoak(MinSoak)
		for i, u := range s.Usage {
			u.Values[r] += float64(2 * i)
		}

		worst := judgeSoak(s).Sorted()[0]
		if worst.Name != "leaks" || len(worst.Findings) != 1 || !strings.HasPrefix(worst.Findings[0].Text, string(r)) {
			t.Errorf("%s: got the findings %v of %s, want a leak", r, worst.Findings, worst.Name)
		}
	}
}

func TestSoak(t *testing.T) {
	const short = MinSoak - time.Second
	fire := func(s *Soak) { s.Alerts.Problems = []history.Note{{Text: "ChoralePanics fires"}} }
	grow := func(s *Soak) { set(s.Usage[75:], Heap, 120) }
	growWith := func(heap, messages float64) func(*Soak) {
		return func(s *Soak) {
			set(s.Usage[75:], Heap, heap)
			set(s.Usage[75:], Messages, messages)
		}
	}

	for _, c := range []struct {
		what            string
		length          time.Duration
		change          func(*Soak)
		failed, unknown string
	}{
		{"nothing changes", MinSoak, func(*Soak) {}, "", ""},
		{"buffers fill at first", MinSoak, func(s *Soak) { set(s.Usage[:30], Heap, 1) }, "", ""},
		{"a spike at the end", MinSoak, func(s *Soak) { set(s.Usage[90:], Heap, 900) }, "", ""},
		{"the heap grows", MinSoak, grow, "leaks", ""},
		{"outcomes explain the growth", MinSoak, growWith(120, 100_000), "", ""},
		{"outcomes explain only a part", MinSoak, growWith(120, 10_000), "leaks", ""},
		{"outcomes reach their limit on all nodes", MinSoak, growWith(300, 1e9), "", ""},
		{"the heap grows beyond that limit", MinSoak, growWith(320, 1e9), "leaks", ""},
		{"the heap grows in a short soak", short, grow, "", "leaks alerts"},
		{"the soak never began", 0, func(*Soak) {}, "", "leaks alerts"},
		{"a node restarts", MinSoak, func(s *Soak) { s.Restarted = true }, "", "leaks"},
		{"samples are missing", MinSoak, func(s *Soak) { s.Usage = s.Usage[:90] }, "", "leaks"},
		{"an alert fires", MinSoak, fire, "alerts", ""},
		{"an alert fires in a short soak", short, fire, "alerts", "leaks"},
		{"Prometheus stops", MinSoak, func(s *Soak) { s.Alerts.Polls = s.Alerts.Polls[:90] }, "", "alerts"},
		{"the file has no rules", MinSoak, func(s *Soak) { s.Alerts.Rules = 0 }, "", "alerts"},
	} {
		s := steadySoak(c.length)
		c.change(s)

		j := judgeSoak(s)
		failed, unknown := strings.Join(j.With(Failed), " "), strings.Join(j.With(Unknown), " ")
		if failed != c.failed || unknown != c.unknown {
			t.Errorf("%s: got failed %q and unknown %q, want %q and %q", c.what, failed, unknown, c.failed, c.unknown)
		}
	}
}
