//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "drain",
		Summary: "stop with 'chorale drain', and start again",
		Details: "The node must hand over its work and exit without an error. " +
			"Several nodes are drained one after the other.",
		Needs:    testbed.Files,
		MinNodes: 3,
		Targets:  oneNode,
		Alone:    true, // the cluster refuses to drain a node that it needs for a majority
		Options:  []Option{downOption},
		Inject: func(ctx context.Context, e *Event) error {
			for _, n := range e.Nodes {
				clean, err := n.Drain(ctx)
				if err == nil && !clean {
					e.Foundf("crashes", "%s didn't stop cleanly when it was drained", n.Name)
				}
				// Even after an error, restart must start the node: the testbed keeps a drained node down until then. It returns
				// after the fault's duration. With down=yes (downOption), the node stays down for that time.
				if err := e.restart(err, n); err != nil {
					return err
				}
			}
			return nil
		},
	})
}
