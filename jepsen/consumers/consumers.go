// Package consumers is the program that uses consumer groups in the simulation and in chorale-chaos. For each input, it
// commits a copy: a message that names the input, the slot and the lease. From these copies, check.Work can tell
// whether each input was handled exactly once. Some inputs are bad on purpose, and make the handler fail.
package consumers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
)

// Group is the name of the group that copies the inputs.
const Group = history.WorkRoot + "copier"

// gatherTime is how long a manual member reads before it commits. With one commit per input, it would fall behind.
const gatherTime = 5 * time.Millisecond

// Member is one run of the program: a member of the group.
type Member struct {
	Name    string // unique in the history, and without blanks
	Work    history.Work
	Timeout time.Duration // see client.GroupOptions
	// Manual makes the member use JoinGroup instead of Consume. It then commits even if it knows that its lease is lost.
	// That tests whether the cluster fences a slot's former owner.
	Manual bool
	// Next makes the member the next version of the program, which asks for Work.NextSlots and also for Work.Added.
	Next bool
	// DeadLetters lets a member that uses Consume put bad inputs aside. Otherwise they hold up their slot.
	DeadLetters bool

	// Report is called before the member commits anything that depends on the event. It and Delay must be safe for
	// concurrent use.
	Report func(Event) `json:"-"`
	// Delay, if not nil, is called while the member handles an input. It may block.
	Delay func() `json:"-"`
}

// Event is something that the stream doesn't show. One field is set.
type Event struct {
	Lease *history.Lease `json:",omitempty"`
	Heard *history.Event `json:",omitempty"`
}

// Record adds the event to a history.
func (e Event) Record(r *history.Recorder) {
	switch {
	case e.Lease != nil:
		r.Lease(*e.Lease)
	case e.Heard != nil:
		r.Heard(*e.Heard)
	}
}

// Run works until ctx ends. The libraries must hide all faults, so any error is a finding.
func (m Member) Run(ctx context.Context, c *client.Client) error {
	if m.Delay == nil {
		m.Delay = func() {}
	}
	work := m.consume
	if m.Manual {
		work = m.join
	}

	if err := work(ctx, c); ctx.Err() == nil {
		return fmt.Errorf("the member %s has ended: %v", m.Name, err)
	}
	return nil
}

func (m Member) options() client.GroupOptions {
	o := client.GroupOptions{
		Name: Group, Filters: m.Work.Inputs, From: client.AfterSeq(0), Slots: m.Work.Slots, KeyLevels: m.Work.KeyLevels,
		Member: m.Name, Timeout: m.Timeout, Deletions: true,
	}
	if m.Next {
		o.Filters = slices.Concat(o.Filters, m.Work.Added)
		o.Slots = m.Work.NextSlots
	}
	return o
}

var errBadInput = errors.New("the input is bad")

// handle returns the copy of an input.
func (m Member) handle(d client.Delivery, slot int, lease uint64) ([]client.Message, error) {
	in := record.Message(d)
	if !model.Match(m.options().Filters, d.Topic) {
		return nil, fmt.Errorf("%s hasn't asked for %v", m.Name, in) // the checker finds the skip or the dead letter
	}
	if m.Work.Fails(in) {
		return nil, errBadInput
	}

	c := history.Copy{Input: d.Seq, Checksum: in.Checksum(), Slot: slot, Lease: lease, Member: m.Name}
	return []client.Message{{Topic: fmt.Sprint(history.CopyPrefix, slot), Payload: c.Payload()}}, nil
}

func (m Member) onDeleted(d client.Deletion) { m.Report(Event{Heard: new(record.Event(d, 0))}) }

// onExpired returns the callback for gaps, or nil.
func (m Member) onExpired() func(client.Gap) {
	if !m.Work.AcceptsGaps {
		return nil
	}
	return func(client.Gap) {}
}

func (m Member) consume(ctx context.Context, c *client.Client) error {
	var leases sync.Map // by slot: the lease that was reported last
	o := client.ConsumeOptions{Group: m.options(), OnExpired: m.onExpired(), OnFailure: func(client.Input, error) {}}
	o.OnDeleted = func(_ context.Context, d client.Deletion) error {
		m.onDeleted(d)
		return nil
	}
	if m.DeadLetters {
		o.DeadLetter, o.DeadLetterAfter = history.DeadLetters, -1
	}

	return c.Consume(ctx, o, func(_ context.Context, in client.Input) ([]client.Message, error) {
		if last, _ := leases.Swap(in.Slot, in.Lease); last != in.Lease {
			m.Report(Event{Lease: &history.Lease{Member: m.Name, Slot: in.Slot, Number: in.Lease, After: in.Seq - 1}})
		}
		m.Delay()
		return m.handle(in.Delivery, in.Slot, in.Lease)
	})
}

func (m Member) join(running context.Context, c *client.Client) error {
	return c.JoinGroup(running, m.options(), func(ctx context.Context, lease *client.Lease) error {
		m.Report(Event{Lease: &history.Lease{
			Member: m.Name, Slot: lease.Slot, Number: lease.Token, After: lease.Position.Seq(),
		}})

		reading, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			select {
			case <-lease.Releasing():
				stop()
			case <-reading.Done():
			}
		}()

		err := m.copyAll(reading, running, lease)
		if reading.Err() != nil && errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	})
}

// copyAll reads for a moment and commits, in turn. The contexts end the reads and the commits.
func (m Member) copyAll(reading, committing context.Context, lease *client.Lease) error {
	next := wait.Interruptible{Parent: reading} // an event must be committed even if no message follows
	sub, err := lease.Subscribe(reading, client.SubscribeOptions{
		OnExpired: m.onExpired(),
		OnDeleted: func(d client.Deletion) {
			m.onDeleted(d)
			next.Interrupt()
		},
	})
	if err != nil {
		return err
	}
	defer sub.Close()

	for reading.Err() == nil {
		b, err := m.gather(next.Context(), sub, lease)
		if err := cmp.Or(err, reading.Err()); err != nil && len(b.copies) == 0 {
			return err
		}

		m.Delay()
		if err := lease.Commit(committing, b.position, b.copies...); err != nil {
			return err
		}

		if b.failure.Seq != 0 {
			if err := lease.Fail(reading, b.failure); err != nil {
				return err
			}
			<-reading.Done()
		}
	}
	return nil
}

// batch is what a manual member commits at once, and what holds it up after that.
type batch struct {
	copies   []client.Message
	position client.Position
	failure  client.Failure
}

// gather waits for an input, and then handles inputs for a moment. The end of ctx is no error.
func (m Member) gather(ctx context.Context, sub *client.Subscription, lease *client.Lease) (b batch, _ error) {
	b.position = sub.Position()
	d, err := sub.Next(ctx)
	moment, cancel := context.WithTimeout(ctx, gatherTime)
	defer cancel()

	for ; err == nil; d, err = sub.Next(moment) {
		copies, err := m.handle(d, lease.Slot, lease.Token)
		if err != nil {
			b.failure = client.Failure{Seq: d.Seq, Topic: d.Topic, Reason: err.Error()}
			return b, nil
		}
		b.copies = append(b.copies, copies...)
		b.position = d.Position()
	}

	b.position = sub.Position()
	switch {
	case errors.Is(err, client.ErrExpired):
		b.failure = client.Failure{Seq: b.position.Seq() + 1, Gap: true, Reason: err.Error()}
	case moment.Err() == nil:
		return b, err
	}
	return b, nil
}
