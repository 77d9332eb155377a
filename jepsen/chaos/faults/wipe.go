//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "wipe",
		Summary: "empty the data directory, and start the node again",
		Details: "The node has lost its log and its votes, so it must not vote under its old ID. " +
			"With id=old, it must refuse to run, and is then removed and joins again. " +
			"With id=new, it starts before its old ID is removed, and must then become a voter.",
		Needs:   testbed.Files,
		Targets: oneNode,
		Options: []Option{{Name: "id", Help: "the ID with which it returns", Values: []string{"old", "new"}}},
		Alone:   true,
		Inject: func(ctx context.Context, e *Event) error {
			if e.Options["id"] == "new" {
				return testbed.Each(e.Nodes, func(n *testbed.Node) error {
					err := n.ChangeID(ctx, e.Hold)
					e.Notef("%s now has the ID %s", n.Name, n.ID())
					return err
				})
			}
			return e.damage(ctx, func(_ *testbed.Node, dir string) error { return testbed.Empty(dir) })
		},
	})
}
