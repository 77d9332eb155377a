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
		Inject: func(ctx context.Context, e *Event) error {
			// silence stops all victims (e.Nodes) together. restart takes its error, and starts them again at once, as a
			// supervisor would. With down=yes (downOption), it first waits for the fault's duration.
			return e.restart(e.silence(ctx, (*testbed.Node).Stop), e.Nodes...)
		},
	})
}
