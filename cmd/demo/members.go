package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/tsv"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/membership/voters"

	"golang.org/x/sync/errgroup"
)

// This step of the demo shows an operator's work: a node joins, and another one is removed. Meanwhile, a client
// publishes the numbers 0, 1, 2 and so on. In the end, the new node must have exactly those.

const (
	numbersTopic    = "demo/numbers"
	numbersInterval = 5 * time.Millisecond
)

// showMembers replaces the node old by a new one, which it adds to c.Nodes.
func showMembers(ctx context.Context, c *procs.Cluster, old *procs.Node, stream []tsv.Line) error {
	all, err := dial(c.Nodes...)
	if err != nil {
		return err
	}
	defer all.Close()

	added, err := c.NewNode("n4")
	if err != nil {
		return err
	}
	c.Nodes = append(c.Nodes, added)

	fmt.Printf("\nA new node replaces %s, while a client keeps publishing:\n\n", old.Name)
	a := &acks{}
	replaced := make(chan struct{})
	g, running := errgroup.WithContext(ctx)
	g.Go(func() error { return publishNumbers(running, all, a, replaced) })
	g.Go(func() error {
		defer close(replaced)
		if err := join(running, admin.New(all), added); err != nil {
			return err
		}
		if err := recoverFrom(running, added, stream, "moby/**"); err != nil {
			return fmt.Errorf("recover from %s: %w", added.Name, err)
		}
		return remove(running, admin.New(all), old)
	})
	if err := g.Wait(); err != nil {
		return err
	}

	begun := time.Now()
	published := int(a.count.Load())
	if err := checkNumbers(ctx, added, published); err != nil {
		return err
	}
	step(begun, "%s has all %s messages that were published meanwhile", added.Name, count(published))
	a.printLongest()
	return nil
}

// join starts an empty node, and waits until it is ready. It can vote earlier, but counts as a copy only then.
func join(ctx context.Context, cluster *admin.Admin, n *procs.Node) error {
	begun := time.Now()
	if err := n.Start(); err != nil {
		return err
	}
	if err := n.AwaitReady(ctx, 0); err != nil {
		return err
	}

	if _, err := awaitVoters(ctx, cluster, 4); err != nil {
		return err
	}
	step(begun, "%s has joined, votes, and has copied the history", n.Name)
	return nil
}

// remove does what "chorale members delete" does, and then stops the node.
func remove(ctx context.Context, cluster *admin.Admin, n *procs.Node) error {
	begun := time.Now()
	if err := requestRemoval(ctx, cluster, n.Name); err != nil {
		return fmt.Errorf("remove %s: %w", n.Name, err)
	}

	voters, err := awaitVoters(ctx, cluster, 3)
	if err != nil {
		return err
	}
	n.Stop()
	step(begun, "%s is removed and stopped; the voters are %s", n.Name, strings.Join(voters, ", "))
	return nil
}

// requestRemoval repeats a removal until the cluster confirms it, which the client never does by itself. An election
// can leave its outcome unknown, and a new leader refuses it until it knows that the other nodes are healthy.
func requestRemoval(ctx context.Context, cluster *admin.Admin, id string) error {
	for {
		err := cluster.ChangeMember(ctx, id, admin.RemoveMember)
		if api.Reason(err) == voters.ReasonRemoved { // an earlier attempt has succeeded
			return nil
		}

		temporary := errors.Is(err, client.ErrUncertain) || errors.Is(err, client.ErrRefused)
		if !temporary || !wait.Sleep(ctx, 50*time.Millisecond) {
			return err
		}
	}
}

// awaitVoters waits until the cluster has that many voters, and all of them are healthy. It returns their IDs.
func awaitVoters(ctx context.Context, cluster *admin.Admin, want int) (voters []string, err error) {
	settled := func() bool {
		var list *api.ListMembersResponse
		list, err = cluster.Members(ctx)

		voters = nil
		healthy := true
		for _, m := range list.GetMembers() {
			if m.Role == api.Member_VOTER {
				voters = append(voters, m.NodeId)
				healthy = healthy && m.Healthy
			}
		}
		return healthy && len(voters) == want
	}
	if !wait.Until(ctx, 50*time.Millisecond, settled) {
		return nil, fmt.Errorf("wait for %d healthy voters: %w", want, errors.Join(ctx.Err(), err))
	}

	slices.Sort(voters)
	return voters, nil
}

// publishNumbers publishes one number at a time, until stop is closed.
func publishNumbers(ctx context.Context, c *client.Client, a *acks, stop <-chan struct{}) error {
	pub, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return err
	}

	for number := 0; ; number++ {
		m := client.Message{Topic: numbersTopic, Payload: []byte(strconv.Itoa(number))}
		if _, err := pub.Publish(ctx, m).Wait(ctx); err != nil {
			return fmt.Errorf("publish the number %d: %w", number, err)
		}
		a.add()

		select {
		case <-stop:
			return pub.Close(ctx)
		case <-time.After(numbersInterval):
		}
	}
}

// checkNumbers checks that a node has each published number once, and in order.
func checkNumbers(ctx context.Context, n *procs.Node, published int) error {
	c, err := dial(n)
	if err != nil {
		return err
	}
	defer c.Close()

	numbers, err := c.Load(ctx, numbersTopic, client.LoadOptions{})
	if err != nil {
		return err
	}

	if len(numbers.Messages) != published {
		return fmt.Errorf("%s has %d numbers, want %d", n.Name, len(numbers.Messages), published)
	}
	for want, m := range numbers.Messages {
		if string(m.Payload) != strconv.Itoa(want) {
			return fmt.Errorf("%s has %q at seq %d, want %d", n.Name, m.Payload, m.Seq, want)
		}
	}
	return nil
}
