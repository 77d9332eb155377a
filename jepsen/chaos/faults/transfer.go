//go:build linux

package faults

import (
	"context"

	clientadmin "chorale/client/admin"
	"chorale/jepsen/chaos/admin"
)

func init() {
	register(Fault{
		Name:    "transfer",
		Summary: "transfer the leadership to the target",
		Details: "It has no effect if the target already leads, or if the cluster refuses the transfer for 3 s. " +
			"If you use it to start with a known leader, add the line 'optional transfer' to the scenario.",
		MinNodes: 2,
		Targets:  []string{"follower"},
		Inject: func(ctx context.Context, e *Event) error {
			if e.Cluster.Leader() == e.Nodes[0] {
				return ErrNoEffect
			}

			// The cluster may rightly refuse while another fault is active. So a failure after callWait (3 s) is no finding.
			// But a run can't pass if a fault that it names never has an effect, unless that fault is optional.
			ctx, cancel := context.WithTimeout(ctx, callWait)
			defer cancel()
			err := admin.Eventually(ctx, func() error {
				if e.Cluster.Leader() == e.Nodes[0] {
					return nil
				}
				_, err := clientadmin.New(e.Cluster.Client).TransferLeadership(ctx, e.Nodes[0].ID())
				return err
			})
			if err != nil {
				e.Notef("%v", err)
				return ErrNoEffect
			}
			return e.Wait()
		},
	})
}
