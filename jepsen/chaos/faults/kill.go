//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "kill",
		Summary: "kill -9, and start again",
		Details: "The machine keeps running, so unsynced writes survive. To lose them, use power.",
		Needs:   testbed.Kills,
		Targets: anyNodes,
		Options: []Option{downOption},
		Inject: func(ctx context.Context, e *Event) error {
			// silence kills all victims (e.Nodes) together. restart takes its error, and starts them again at once, as a
			// supervisor would. With down=yes (downOption), it first waits for the fault's duration.
			return e.restart(e.silence(ctx, (*testbed.Node).Kill), e.Nodes...)
		},
	})
}
