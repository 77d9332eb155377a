//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "partition",
		Summary: "drop packets between the target and the other nodes",
		Details: "Clients still reach all nodes. The shapes:\n" +
			"  apart   no packets pass in either direction\n" +
			"  mute    packets from the target are lost\n" +
			"  deaf    packets to the target are lost\n" +
			"  bridge  like apart, but one of the other nodes still reaches both sides\n" +
			"  alone   like apart, and the nodes of the target don't reach each other either",
		Needs:    testbed.Cuts,
		MinNodes: 2,
		Targets:  []string{"leader", "leader", "follower", "minority", "majority"},
		Options: []Option{
			{Name: "shape", Help: "which packets are lost", Values: []string{"apart", "mute", "deaf", "bridge", "alone"}},
		},
		Inject: func(ctx context.Context, e *Event) error {
			links := partitioned(e)
			if len(links) == 0 {
				return ErrNoEffect
			}

			// In an existing cluster, the user's shell commands cut the links, and may silently do nothing. So note the nodes'
			// states before the cut, and confirm that they lose their leader. The tool's own clusters need no such proof.
			effect := e.Cluster.ExpectCut(links)
			mend, err := e.Cluster.Cut(links)
			if err == nil {
				e.confirm(ctx, effect)
			}
			return e.holdThen(mend, err)
		},
	})
}

// partitioned returns the links that the event's shape cuts. Each link is one direction between two nodes.
func partitioned(e *Event) (links []testbed.Link) {
	all, others := e.Cluster.Nodes, e.Cluster.Others(e.Nodes...)
	switch e.Options["shape"] {
	case "mute":
		return testbed.Links(e.Nodes, others)
	case "deaf":
		return testbed.Links(others, e.Nodes)
	case "bridge":
		if len(others) > 0 {
			bridge := others[e.Rand.IntN(len(others))]
			others = e.Cluster.Others(append(e.Nodes, bridge)...)
			e.Notef("%s is the bridge", bridge.Name)
		}
	case "alone":
		others = all
	}
	return testbed.Between(e.Nodes, others)
}
