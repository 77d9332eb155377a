//go:build linux

package faults

import (
	"context"
	"errors"

	"chorale/jepsen/chaos/testbed"
)

// To the cluster, the clone looks like a restart of the unreachable original. But it lacks an entry that the original
// has confirmed. withClones copies each victim to a spare host, and discards that copy afterwards.
func init() {
	register(Fault{
		Name:    "stray-clone",
		Summary: "run a copy of the data directory while the original is cut off",
		Details: "The original can reach neither the clone nor the other nodes. " +
			"It has stored a message since it was copied, so the cluster must refuse the clone. " +
			"The original must continue when the network works again.",
		Needs:    testbed.Hosts,
		MinNodes: 3,
		Targets:  oneNode,
		Options:  []Option{copiedOption},
		Alone:    true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.withClones(ctx, func(n, clone *testbed.Node) error { return e.stray(ctx, n, clone) })
		},
	})
}

// stray lets the original n store one more message, cuts it off, and checks that the outdated clone can't replace it.
func (e *Event) stray(ctx context.Context, n, clone *testbed.Node) error {
	if err := e.advance(ctx); err != nil {
		return err
	}

	mend, err := e.Cluster.Cut(testbed.Between([]*testbed.Node{n}, append(e.Cluster.Others(n), clone)))
	if err = errors.Join(err, clone.Start()); err == nil {
		err = e.awaitRefusal(ctx, clone)
	}

	if err := e.waitThen(mend, err); err != nil {
		return err
	}
	// advance publishes a message, and waits until all nodes have it. Here, that shows that the original works again.
	return e.advance(ctx)
}
