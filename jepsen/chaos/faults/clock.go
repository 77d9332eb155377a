//go:build linux

package faults

import (
	"context"
	"errors"
	"slices"
	"time"

	"chorale/jepsen/chaos/testbed"
)

const (
	strobeEvery = 200 * time.Millisecond
	// toleratedSkew is how far apart two clocks may be and still count as the same for the nodes.
	toleratedSkew = 10 * time.Second
)

func init() {
	const year = 365 * 24 * time.Hour
	register(Fault{
		Name:    "clock",
		Summary: "make the wall clock jump, and jump back",
		Details: "Only the node's process sees the wrong time, and a restart corrects it. Monotonic clocks don't change. " +
			"The tool's certificates are valid at each wrong time, so TLS doesn't cut the node off.",
		Needs:   testbed.Clocks,
		Targets: anyNodes,
		Options: []Option{
			{
				Name:   "by",
				Help:   "in whole seconds",
				Values: []string{"1h", "-1h", "5s", "-30s", "9600h"},
				Check:  durationBetween(-50*year, 50*year),
			},
			{Name: "strobe", Help: "jump back and forth five times per second", Values: []string{"no", "no", "yes"}},
		},
		Inject: func(_ context.Context, e *Event) error {
			runs := func(n *testbed.Node) bool { return n.PID() != 0 }
			if e.duration("by").Abs() < time.Second || !slices.ContainsFunc(e.Nodes, runs) {
				return ErrNoEffect
			}

			if e.duration("by").Abs() > toleratedSkew {
				e.Traffic.WrongClock()
			}

			shift := func(by time.Duration) error {
				return testbed.Each(e.Nodes, func(n *testbed.Node) error { return n.ShiftClock(by) })
			}

			// e.Wait blocks for the fault's duration. It runs in a goroutine, so that the clock can strobe meanwhile.
			waited := make(chan error, 1)
			go func() { waited <- e.Wait() }()

			err := shift(e.duration("by"))
			for by := e.duration("by"); ; {
				select {
				case e := <-waited:
					return errors.Join(err, e, shift(0))
				case <-time.After(strobeEvery):
					if e.Options["strobe"] == "yes" && err == nil {
						by = e.duration("by") - by // alternates between the offset and 0
						err = shift(by)
					}
				}
			}
		},
	})
}
