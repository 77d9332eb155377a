//go:build linux

package faults

import (
	"context"
	"errors"

	"chorale/jepsen/chaos/testbed"
)

// This fault destroys synced data, so it needs a majority of intact nodes, and must overlap no other fault (Alone).
func init() {
	register(Fault{
		Name:    "wipe",
		Summary: "empty the data directory, and start the node again",
		Details: "The node has lost its log and its votes, so it must not vote until it has caught up. " +
			"With id=old, the cluster must take it back without any command. " +
			"With id=new, it starts before its old ID is removed, and must then become a voter.",
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  oneNode,
		Options:  []Option{{Name: "id", Help: "the ID with which it returns", Values: []string{"old", "new"}}},
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			if e.Options["id"] == "new" {
				for _, n := range e.Nodes {
					// ChangeID restarts the node empty, lets the fault's duration pass (e.Wait), and only then removes the old ID.
					if err := n.ChangeID(ctx, e.Wait); err != nil {
						return err
					}
					e.Notef("%s now has the ID %s", n.Name, n.ID())
				}
				return nil
			}

			// The node stays down for the duration. Join then starts it, and waits until it is a voter again.
			return e.injectAndUndo(
				func(n *testbed.Node) error { return errors.Join(n.Kill(), n.Edit(testbed.Empty)) },
				func(n *testbed.Node) error { return n.Join(ctx, false) })
		},
	})
}
