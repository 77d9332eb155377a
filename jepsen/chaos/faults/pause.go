//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "pause",
		Summary: "freeze the process with SIGSTOP",
		Details: "Its connections stay open. When a leader resumes, it still believes that it leads.",
		Needs:   testbed.Pauses,
		Targets: anyNodes,
		Inject: func(ctx context.Context, e *Event) error {
			resume := func() error { return testbed.Each(e.Nodes, (*testbed.Node).Resume) }
			// silence pauses all victims (e.Nodes) together. holdThen resumes them after the fault's duration, or at once if
			// that has failed. Each fault must undo itself, so that any part of a scenario can run without the rest.
			return e.holdThen(resume, e.silence(ctx, (*testbed.Node).Pause))
		},
	})
}
