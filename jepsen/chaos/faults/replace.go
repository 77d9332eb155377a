//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "replace",
		Summary: "remove a member, and let it join with an empty data directory",
		Details: "The removed node must exit. It is restarted with its old data for the duration of the fault, " +
			"and must stay out of the cluster. " +
			"Several nodes are replaced one after the other.",
		Needs:   testbed.Files,
		Serial:  true,
		Targets: oneNode,
		Options: []Option{
			{
				Name:   "join",
				Help:   "the role in which it joins; a non-voter is promoted later",
				Values: []string{"voter", "non-voter"},
			},
		},
		Inject: func(ctx context.Context, e *Event) error {
			return testbed.Each(e.Nodes, func(n *testbed.Node) error {
				return n.Replace(ctx, e.Options["join"] == "non-voter", e.Hold)
			})
		},
	})
}
