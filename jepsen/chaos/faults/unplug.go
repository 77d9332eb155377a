//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

// Unlike a partition, this fault also cuts off the clients, so they must move to other nodes. That needs a network
// namespace for each node (Hosts).
func init() {
	register(Fault{
		Name:    "unplug",
		Summary: "disconnect the target from all nodes and clients",
		Details: "Packets are lost silently, so clients notice only when they time out.",
		Needs:   testbed.Hosts,
		Targets: []string{"leader", "follower", "minority"},
		Inject: func(_ context.Context, e *Event) error {
			everybody := append(e.Cluster.Others(), nil) // nil stands for the clients
			// Others without arguments returns all nodes. waitThen mends the cut after the fault's duration.
			return e.waitThen(e.Cluster.Cut(testbed.Between(e.Nodes, everybody)))
		},
	})
}
