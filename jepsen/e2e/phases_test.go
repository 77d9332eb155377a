package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/procs"
)

// recoverers is how many clients recover at the same time in the tests of members.
const recoverers = 4

// load is traffic on a cluster that changes in phases.
type load struct {
	*cluster
	*traffic.Traffic
	phases []phase
}

// phase is a change of the cluster.
type phase struct {
	what       string
	begin, end time.Duration
}

// startTraffic starts clients that know the given nodes.
func (c *cluster) startTraffic(perSecond float64, recoverers int, nodes ...*procs.Node) *load {
	tr, err := c.rec.Start(traffic.Options{Seed: *seed, Rate: perSecond, Recoverers: recoverers}, nodes...)
	c.must(err)
	c.t.Cleanup(func() { _ = tr.Stop(c.t.Context()) }) // after a failure; the context has ended
	return &load{cluster: c, Traffic: tr}
}

func (l *load) phase(what string, change func()) {
	l.t.Helper()
	begin := l.rec.Now()
	l.logf("%s", what)
	change()
	time.Sleep(*calm)
	l.phases = append(l.phases, phase{what, begin, l.rec.Now()})
}

// end stops the clients, reads everything from each node, and checks the history.
func (l *load) end() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), timeout)
	defer cancel()
	l.must(l.Traffic.Stop(ctx))
	l.readAll()
	l.check()
	if len(l.phases) > 0 {
		l.report()
	}
}

// report prints what the publishers saw in each phase.
func (l *load) report() {
	var out strings.Builder
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, "phase\ts\tacknowledged\tlongest wait of a publisher\t")
	for _, p := range l.phases {
		waits := []time.Duration{0}
		for _, a := range l.rec.History().Attempts {
			if a.Acknowledged() && p.begin <= a.Answered && a.Answered < p.end {
				waits = append(waits, a.Answered-a.Sent)
			}
		}
		longest := slices.Max(waits)
		fmt.Fprintf(w, "%s\t%.1f\t%d\t%d ms\t\n", p.what, (p.end - p.begin).Seconds(), len(waits)-1, longest.Milliseconds())
		if *gap > 0 && longest > *gap {
			l.t.Errorf("%s: a publisher waited %v for an answer, want at most %v", p.what, longest, *gap)
		}
	}
	w.Flush()
	l.t.Logf("\n%s", out.String())
}
