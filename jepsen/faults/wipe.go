//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/testbed"
)

func init() {
	register(Fault{
		Name:    "wipe",
		Summary: "empty the data directory, and start the node with its old ID",
		Details: "The node has lost its log and its votes, so it must not vote under its old ID." + repairDetails,
		Needs:   testbed.Files,
		Targets: oneNode,
		Alone:   true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.damage(ctx, func(_ *testbed.Node, dir string) error { return testbed.Empty(dir) })
		},
	})
}
