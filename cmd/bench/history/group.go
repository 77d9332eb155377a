package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/client"
	"chorale/cmd/bench/laps"
	"chorale/internal/topic"

	"golang.org/x/sync/errgroup"
)

// This file measures a consumer group that works through the whole history. Each slot checks its own messages. The
// group is done when the slots together have accepted as many messages as the history has.

// errComplete stops the members of a group that has handled all messages.
var errComplete = errors.New("complete")

// slot checks the messages of one slot of a group, whichever member gets them.
type slot struct {
	topic.Slot

	mu      sync.Mutex
	check   *laps.Check
	lease   uint64
	last    uint64 // the highest seq so far
	repeats uint64 // the highest seq of the earlier leases; a new owner may repeat what they haven't committed
}

// handle checks a batch. It skips the live messages, which come after end.
func (s *slot) handle(batch []client.Input, end uint64, count *tally) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer count.addSince(s.check, s.check.Messages, s.check.Bytes)

	for i := range batch {
		in := &batch[i]
		if in.Lease != s.lease {
			s.lease = in.Lease
			s.repeats = s.last
		}
		if in.Seq <= s.repeats || in.Seq > end {
			continue
		}

		if !s.Has(in.Topic) {
			return fmt.Errorf("message %d of %s doesn't belong to slot %d", in.Seq, in.Topic, in.Slot)
		}
		if err := s.check.Next(in.Seq, in.Topic, in.Payload); err != nil {
			return err
		}
		s.last = in.Seq
	}
	return nil
}

// consume lets a new group work through the messages up to end. If one is missing, it waits until ctx ends.
func (b *bench) consume(ctx context.Context, members []*client.Client, slots int, end uint64, count *tally) error {
	o := client.GroupOptions{Name: fmt.Sprint("history/", time.Now().UnixNano()), Filters: []string{"**"}, Slots: slots}
	if keys := b.stream.Keys(); keys != nil {
		o.KeyLevels = keys.Levels()
	}

	checks := make([]slot, slots)
	for i := range checks {
		checks[i].Slot = topic.Slot{Number: i, Count: slots, KeyLevels: o.KeyLevels}
		// The check refuses a wrong, repeated or reordered message. It can't tell how many belong to one slot, so only the
		// sum of all slots reveals a missing one.
		checks[i].check = b.stream.AllBetween(0, end)
	}

	working, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	handle := func(_ context.Context, batch []client.Input) ([][]client.Message, error) {
		if err := checks[batch[0].Slot].handle(batch, end, count); err != nil {
			stop(err)
		} else if count.messages.Load() == end {
			stop(errComplete)
		}
		return nil, nil
	}

	group, running := errgroup.WithContext(working)
	for _, c := range members {
		group.Go(func() error { return c.ConsumeBatches(running, client.ConsumeOptions{Group: o}, handle) })
	}
	err := group.Wait()
	if cause := context.Cause(working); !errors.Is(cause, errComplete) {
		err = errors.Join(err, cause)
	}

	// The node would compute the group's lag during later recoveries.
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	_, failure := b.node.client.DeleteGroup(cleanup, o.Name)
	return errors.Join(err, failure)
}
