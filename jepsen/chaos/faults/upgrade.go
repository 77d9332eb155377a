//go:build linux

package faults

import (
	"context"
	"errors"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "upgrade",
		Summary: "restart nodes with the --other binary, and then go back",
		Details: "The nodes switch to the other binary one at a time, and the two versions must work together. " +
			"The second node stays down for the duration, so that a majority of three needs both versions. " +
			"With this fault, payloads are JSON and a few are large, so that compressors differ. " +
			"If the target is all, the nodes don't go back, because the cluster may already use new features.",
		Needs:   testbed.Versions,
		Targets: []string{"leader", "follower", "majority"},
		Alone:   true, // two overlapping upgrades could upgrade all nodes, which can't be undone
		Inject: func(ctx context.Context, e *Event) error {
			// roll restarts the victims one by one, with the other binary or the original one.
			roll := func(other bool) (err error) {
				for i := 0; i < len(e.Nodes) && err == nil; i++ {
					n := e.Nodes[i]
					n.UseOther(other)
					err = n.Stop()
					if other && i == 1 && err == nil {
						err = e.Wait()
					}
					if err = errors.Join(err, n.Start()); err == nil {
						err = e.Cluster.AwaitReady(ctx)
					}
				}
				return err
			}

			err := roll(true)
			if err == nil && len(e.Nodes) == 1 { // roll waits only at the second node
				err = e.Wait()
			}

			if len(e.Nodes) == len(e.Cluster.Nodes) {
				return err
			}
			return errors.Join(err, roll(false))
		},
	})
}
