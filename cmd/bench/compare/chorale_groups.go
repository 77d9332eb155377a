package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/client"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

// This file is Chorale's side of the scenario groups, in which a consumer group works through a stored backlog.

func (c *chorale) PrepareGroups(context.Context) error { return nil }

// choraleMembers is the members of a group, each with its own connection. The group starts at the end of the stream,
// and Work moves it to the beginning. Otherwise the first member would handle much of the backlog before the others
// join.
type choraleMembers struct {
	job
	clients []*client.Client
	running *errgroup.Group
	failed  <-chan struct{}
	stop    context.CancelFunc
	last    []slotProgress
}

// slotProgress is the seq of a slot's last handled message. The padding gives each slot its own cache line.
type slotProgress struct {
	seq uint64
	_   [56]byte
}

func (c *chorale) Join(ctx context.Context, j job) (_ memberSet, err error) {
	leader, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}

	t := &choraleMembers{job: j, last: make([]slotProgress, j.slots)}
	ctx, t.stop = context.WithCancel(ctx)
	t.running, ctx = errgroup.WithContext(ctx)
	t.failed = ctx.Done()
	defer func() {
		if err != nil {
			t.Close()
		}
	}()

	group := client.GroupOptions{Name: j.name, Filters: []string{"app/**"}, From: client.Tip(), Slots: j.slots}
	for range j.members {
		conn, err := procs.Dial(leader)
		if err != nil {
			return nil, err
		}
		t.clients = append(t.clients, conn)
		t.running.Go(func() error { return conn.Consume(ctx, client.ConsumeOptions{Group: group}, t.consume) })
	}

	if err := await(ctx, t.balanced); err != nil {
		t.stop()
		return nil, errors.Join(err, t.running.Wait())
	}
	return t, nil
}

// balanced returns an error until each member has leased its slots.
func (t *choraleMembers) balanced(ctx context.Context) error {
	g, err := t.clients[0].Group(ctx, t.name, client.DescribeOptions{})
	if err != nil {
		return err
	}

	waits := func(m client.GroupMember) bool {
		return slices.ContainsFunc(m.Slots, func(slot int) bool { return g.Slots[slot].Owner != m.ID })
	}
	if len(g.Members) < t.members || slices.ContainsFunc(g.Members, waits) {
		return errors.New("the members haven't leased their slots")
	}
	return nil
}

func (t *choraleMembers) consume(_ context.Context, in client.Input) ([]client.Message, error) {
	t.last[in.Slot].seq = in.Seq
	t.handle(in.Payload)
	if t.transform == nil {
		return nil, nil
	}
	topic, output, _ := t.transform(in.Payload)
	return []client.Message{{Topic: topic, Payload: output}}, nil
}

func (t *choraleMembers) Work(ctx context.Context) error {
	if _, err := t.clients[0].SeekGroup(ctx, t.name, client.First()); err != nil {
		return err
	}

	select {
	case <-t.handled:
	case <-t.failed:
	}

	t.stop()
	return t.running.Wait() // Consume commits before it returns
}

// Check verifies that each slot has committed what it has handled, so the measured time includes the commits.
func (t *choraleMembers) Check(ctx context.Context) error {
	g, err := t.clients[0].Group(ctx, t.name, client.DescribeOptions{})
	if err != nil {
		return err
	}
	for i, slot := range g.Slots {
		if slot.Position.Seq() < t.last[i].seq {
			return fmt.Errorf("slot %d has handled seq %d, but its position is %d", i, t.last[i].seq, slot.Position.Seq())
		}
	}
	return nil
}

func (t *choraleMembers) Close() {
	t.stop()
	_ = t.running.Wait() // Join or Work has reported it
	for _, conn := range t.clients {
		conn.Close()
	}
}
