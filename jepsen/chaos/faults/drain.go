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
		Details: "The node must hand over its work and exit without an error. Several nodes are drained one after the other.",
		Needs:   testbed.Files,
		Targets: oneNode,
		Alone:   true, // the cluster refuses to drain a node that it needs for a majority
		Inject: func(ctx context.Context, e *Event) error {
			for _, n := range e.Nodes {
				err := n.Drain(ctx)
				if err == nil && (!n.HasLogged("draining: ") || !n.HasLogged(": stopped\n")) {
					e.Foundf("crashes", "%s didn't stop cleanly when it was drained", n.Name)
				}
				if err := e.holdThen(n.Start, err); err != nil {
					return err
				}
			}
			return nil
		},
	})
}
