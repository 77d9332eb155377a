//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"chorale/client"
	"chorale/jepsen/chaos/testbed"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check"
	"chorale/jepsen/history"
)

// These snapshots are copies of whole data directories, not Raft's. The older copies form a majority, whose leader
// would overwrite acknowledged messages that only the newest copy has. So that node must refuse to follow.
func init() {
	register(Fault{
		Name:    "snapshots",
		Summary: "restore snapshots of all volumes, taken at different times",
		Details: "The snapshot of the target is the newest. The other nodes start first, and go on without its messages. " +
			"The target must refuse to run, also after a restart. " +
			"After 'chorale recover-quorum' on it, all nodes must have its messages. " +
			"That makes a new cluster, so this is a drill on other ports, and the real volumes return. " +
			"The clients only see an outage.",
		Needs:    testbed.Hosts,
		MinNodes: 3,
		Targets:  oneNode,
		Alone:    true,
		Inject:   snapshots,
	})
}

func snapshots(ctx context.Context, e *Event) error {
	all := e.Cluster.Nodes
	newest := e.Nodes[0]
	snapshot := func(n *testbed.Node) error {
		return errors.Join(n.Pause(), n.CopyTo(ctx, n.Dir()+copySuffix), n.Resume())
	}

	// Publish between the snapshots, so that only the newest one has all messages.
	// e.advance publishes a message, and waits until all nodes have it.
	if err := testbed.Each(e.Cluster.Others(newest), snapshot); err != nil {
		return err
	}
	if err := errors.Join(e.Wait(), e.advance(ctx)); err != nil {
		return err
	}
	want, err := e.readKept(ctx, e.Cluster.Client)
	if err != nil {
		return err
	}
	if err := errors.Join(e.advance(ctx), snapshot(newest)); err != nil {
		return err
	}

	// Set the real volumes aside. Hide moves the APIs to ports that the ordinary traffic doesn't know.
	const realSuffix = ".real"
	err = testbed.Each(all, (*testbed.Node).Kill)
	addresses, unhide, failed := e.Cluster.Hide()
	err = errors.Join(err, failed, e.editAll(func(dir string) error {
		return errors.Join(os.Rename(dir, dir+realSuffix), restoreCopy(dir))
	}))
	if err != nil {
		return err
	}

	err = e.startOldestFirst(ctx, newest)
	if err == nil {
		err = e.recoverFrom(ctx, newest, addresses, want)
	}

	return errors.Join(err, unhide(), e.editAll(func(dir string) error {
		return errors.Join(os.RemoveAll(dir), os.Rename(dir+realSuffix, dir))
	}), testbed.Each(all, (*testbed.Node).Start))
}

// startOldestFirst starts the restored nodes in the worst order. All nodes are down before and afterwards.
func (e *Event) startOldestFirst(ctx context.Context, newest *testbed.Node) error {
	older := e.Cluster.Others(newest)
	defer newest.AllowExit()()
	start := func() error {
		return whileUp([]*testbed.Node{newest}, func() error {
			refusal, err := newest.AwaitDecision(ctx)
			if err == nil && refusal == "" {
				e.Foundf("durable", "%s has the last copy of messages, but follows a leader that lacks them", newest.Name)
			}
			return err
		})
	}

	err := whileUp(older, func() error {
		if err := testbed.Each(older, func(n *testbed.Node) error { return n.AwaitReady(ctx) }); err != nil {
			return err
		}
		return start()
	})
	if err != nil {
		return err
	}

	// The refusal must last even if no other node tells it about the fork again.
	if err := start(); err != nil {
		return fmt.Errorf("%s has forgotten why it must not run: %w", newest.Name, err)
	}
	return nil
}

// recoverFrom follows the runbook for restored snapshots, and compares the result with the messages from before. All
// nodes are down before and afterwards.
func (e *Event) recoverFrom(
	ctx context.Context, newest *testbed.Node, addresses []string, want []history.Message,
) error {
	err := testbed.Each(e.Cluster.Nodes, func(n *testbed.Node) error {
		if n == newest {
			return n.Offline(ctx, "recover-quorum", "--first-seq", testbed.FirstSeq)
		}
		return n.Offline(ctx, "reset")
	})
	if err != nil {
		e.Foundf("recovery", "the snapshots can't be recovered: %v", err)
		return nil
	}

	return whileUp(e.Cluster.Nodes, func() error {
		if err := e.Cluster.AwaitReady(ctx); err != nil {
			return err
		}
		for i, address := range addresses {
			c, err := e.Cluster.Dialer.Dial(address)
			if err != nil {
				return err
			}
			got, err := e.readKept(ctx, c)
			c.Close()
			if err != nil {
				return err
			}

			name := "the recovered " + e.Cluster.Nodes[i].Name
			for _, f := range check.Same("the cluster", want, name, got[:min(len(got), len(want))]) {
				e.Foundf("durable", "%v", f)
			}
		}
		e.Notef("messages compared after the recovery: %d", len(want))
		return nil
	})
}

// whileUp starts nodes, calls f, and kills them again.
func whileUp(nodes []*testbed.Node, f func() error) error {
	err := testbed.Each(nodes, (*testbed.Node).Start)
	if err == nil {
		err = f()
	}
	return errors.Join(err, testbed.Each(nodes, (*testbed.Node).Kill))
}

// readKept reads the messages of the traffic that never expire.
func (e *Event) readKept(ctx context.Context, c *client.Client) (out []history.Message, err error) {
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: e.Traffic.Kept(), Until: client.AtTip()})
	if err != nil {
		return nil, err
	}
	defer sub.Close()

	for {
		d, err := sub.Next(ctx)
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if err != nil {
			return nil, err
		}
		out = append(out, history.Message{Seq: d.Seq, Topic: d.Topic, Body: traffic.Body(d.Headers, d.Payload)})
	}
}
