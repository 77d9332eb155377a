//go:build linux

package faults

import (
	"context"

	"chorale/jepsen/chaos/testbed"
)

// e.without removes a node, waits for the fault's duration, empties the node, and waits until it is a voter again.
// Serial keeps this fault from overlapping with others that add or remove members.
func init() {
	register(Fault{
		Name:    "replace",
		Summary: "remove a member, and let it join with an empty data directory",
		Details: "The removed node keeps its old data for the duration of the fault, and must refuse to run. " +
			"Several nodes are replaced one after the other.",
		Needs:    testbed.Files,
		Serial:   true,
		MinNodes: 2,
		Targets:  oneNode,
		Options: []Option{
			{
				Name:   "join",
				Help:   "the role in which it joins; a non-voter is promoted later",
				Values: []string{"voter", "non-voter"},
			},
		},
		Inject: func(ctx context.Context, e *Event) error {
			for _, n := range e.Nodes {
				if err := e.without(ctx, []*testbed.Node{n}, e.Options["join"] == "non-voter"); err != nil {
					return err
				}
			}
			return nil
		},
	})
}
