//go:build linux

package faults

import (
	"context"
	"errors"

	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/chaos/testbed"
)

func init() {
	register(Fault{
		Name:    "stray-clone",
		Summary: "run a copy of the data directory while the original is cut off",
		Details: "The original can reach neither the clone nor the other nodes. " +
			"The fault lasts until the clone is ready or has exited. " +
			"When the network works again, one of the two must exit. The clone is then deleted. If the original has exited, " +
			"it is replaced.",
		Limitation: "The clone can take the place of the original. Messages that it lacks can then be lost.",
		Needs:      testbed.Hosts,
		Targets:    oneNode,
		Options:    []Option{copiedOption},
		Alone:      true,
		Inject: func(ctx context.Context, e *Event) error {
			return e.withClones(ctx, func(n, clone *testbed.Node) error { return e.stray(ctx, n, clone) })
		},
	})
}

func (e *Event) stray(ctx context.Context, n, clone *testbed.Node) error {
	defer n.Excuse()()
	before, accepted := n.Exits(), false
	mend, err := e.Cluster.Cut(testbed.Between([]*testbed.Node{n}, append(e.Cluster.Others(n), clone)))
	if err = errors.Join(err, clone.Start()); err == nil {
		err = admin.Eventually(ctx, func() error {
			if accepted = clone.IsReady(ctx); !accepted && clone.Exits() == 0 {
				return errors.New("the clone is neither ready nor refused")
			}
			return nil
		})
	}
	if accepted {
		e.Limitedf("members", "the cluster accepted a clone of %s while the original was running", n.Name)
	} else if err == nil {
		err = awaitRefusal(ctx, clone)
	}
	if err := e.holdThen(mend, err); err != nil {
		return err
	}
	err = admin.Eventually(ctx, func() error {
		if clone.Exits() == 0 && n.Exits() == before {
			return errors.New("the clone and the original both run")
		}
		return nil
	})
	if err != nil || n.Exits() == before {
		return err
	}
	if err := errors.Join(clone.Kill(), n.Kill()); err != nil {
		return err
	}
	_, err = e.repair(ctx, n)
	return err
}
