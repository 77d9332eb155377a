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
			return e.waitThen(resume, e.silence(ctx, (*testbed.Node).Pause))
		},
	})
}
