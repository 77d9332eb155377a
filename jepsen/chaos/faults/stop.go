//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "stop",
		Summary: "stop with SIGTERM, and start again",
		Details: "The node shuts down in an orderly way. It is killed if that takes more than 10 s.",
		Needs:   testbed.Stops,
		Targets: anyNodes,
		Options: []Option{downOption},
		Inject: func(_ context.Context, e *Event) error {
			return e.restart(testbed.Each(e.Nodes, (*testbed.Node).Stop), e.Nodes...)
		},
	})
}
