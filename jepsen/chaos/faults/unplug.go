//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "unplug",
		Summary: "disconnect the target from all nodes and clients",
		Details: "Packets are lost silently, so clients notice only when they time out.",
		Needs:   testbed.Hosts,
		Targets: []string{"leader", "follower", "minority"},
		Inject: func(_ context.Context, e *Event) error {
			everybody := append(e.Cluster.Others(), nil) // nil stands for the clients
			return e.waitThen(e.Cluster.Cut(testbed.Between(e.Nodes, everybody)))
		},
	})
}
