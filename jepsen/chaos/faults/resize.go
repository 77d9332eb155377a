//go:build linux

package faults

import (
	"context"
	"strconv"

	"chorale/jepsen/chaos/testbed"
)

// Faults that are Serial never overlap each other. These must not, because both change the members, and because every
// grow uses the same spare nodes (Extras). It must leave those down and empty, which Reset does.
func init() {
	register(Fault{
		Name:    "grow",
		Summary: "add voters, and remove them again",
		Details: "The new nodes start together with empty data directories, and must become voters. " +
			"Other faults hit only the first nodes.",
		Needs:   testbed.Files,
		Serial:  true,
		Options: []Option{{Name: "by", Help: "how many nodes", Values: []string{"1", "2", "2"}}},
		Inject: func(ctx context.Context, e *Event) error {
			count, _ := strconv.Atoi(e.Options["by"])
			nodes, err := e.Cluster.Extras(count)
			if err != nil {
				return err
			}

			if err := testbed.Each(nodes, func(n *testbed.Node) error { return n.Join(ctx, false) }); err != nil {
				return err
			}
			e.Notef("voters: %d", len(e.Cluster.Nodes)+count)

			if err := e.waitThen(func() error { return removeAll(ctx, nodes) }, nil); err != nil {
				return err
			}
			return testbed.Each(nodes, func(n *testbed.Node) error { return n.Reset(ctx) })
		},
	})

	register(Fault{
		Name:    "shrink",
		Summary: "remove voters, and add them again",
		Details: "The targets are removed one after the other, but one node always stays. " +
			"They must refuse to run until they are reset. Then they join together.",
		Needs:    testbed.Files,
		MinNodes: 2,
		Serial:   true,
		Targets:  []string{"minority", "majority", "all"},
		Inject: func(ctx context.Context, e *Event) error {
			nodes := e.Nodes[:min(len(e.Nodes), len(e.Cluster.Nodes)-1)]
			return e.without(ctx, nodes, false)
		},
	})
}

// without removes nodes for the duration of the fault. It then empties them, and lets them join again. With promote,
// they join without a vote, and are promoted afterwards.
func (e *Event) without(ctx context.Context, nodes []*testbed.Node, promote bool) error {
	if err := removeAll(ctx, nodes); err != nil {
		return err
	}
	e.Notef("voters: %d", len(e.Cluster.Nodes)-len(nodes))

	return e.waitThen(func() error {
		return testbed.Each(nodes, func(n *testbed.Node) error {
			if err := n.Reset(ctx); err != nil {
				return err
			}
			return n.Join(ctx, promote)
		})
	}, nil)
}

func removeAll(ctx context.Context, nodes []*testbed.Node) error {
	for _, n := range nodes {
		if err := n.Remove(ctx); err != nil {
			return err
		}
	}
	return nil
}
