package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/internal/topic"
	"chorale/internal/wait"
)

// Consumer is a member of a group that the program can pause and observe while it runs. It is safe for concurrent use.
type Consumer struct {
	client  *Client
	options ConsumeOptions

	leases  sync.Map                      // has a key for each *Lease with a worker
	resumed atomic.Pointer[chan struct{}] // nil unless it is paused; Resume closes the channel
	pauses  atomic.Uint64                 // how often a pause has ended

	handled, failures, deadLetters atomic.Uint64
}

// ConsumerStats has the counters of a Consumer. They only grow.
type ConsumerStats struct {
	// Handled counts the messages for which the handler has succeeded.
	Handled uint64
	// Failures counts the failed attempts; see ConsumeOptions.OnFailure.
	Failures uint64
	// DeadLetters counts the messages that the consumer has stored as dead letters.
	DeadLetters uint64
}

// Consumer returns a member of a group. It joins when you call Run or RunBatches, which also check the options.
func (c *Client) Consumer(o ConsumeOptions) *Consumer { return &Consumer{client: c, options: o} }

// Run works in the group until ctx ends; see Client.Consume.
func (c *Consumer) Run(ctx context.Context, handle func(context.Context, Input) ([]Message, error)) error {
	if c.options.MaxBatch != 0 {
		return fmt.Errorf("%w: MaxBatch has no effect on Consume and Run: use ConsumeBatches or RunBatches", ErrInvalid)
	}

	return c.run(ctx, 1, func(ctx context.Context, inputs []Input, outputs [][]Message) (err error) {
		outputs[0], err = handle(ctx, inputs[0])
		return err
	})
}

// RunBatches is like Run, but passes several messages at once; see Client.ConsumeBatches.
func (c *Consumer) RunBatches(ctx context.Context, handle func(context.Context, []Input) ([][]Message, error)) error {
	if c.options.MaxBatch < 0 {
		return fmt.Errorf("%w: MaxBatch is %d: it must not be negative", ErrInvalid, c.options.MaxBatch)
	}

	maxBatch := cmp.Or(c.options.MaxBatch, defaultBatch)
	return c.run(ctx, maxBatch, func(ctx context.Context, inputs []Input, outputs [][]Message) error {
		results, err := handle(ctx, append([]Input(nil), inputs...)) // it may keep or change the slice
		if err == nil && len(results) != 0 && len(results) != len(inputs) {
			err = fmt.Errorf("%w: the handler has returned %d lists of outputs for %d inputs: return one for each, or nil",
				ErrInvalid, len(results), len(inputs))
		}
		copy(outputs, results)
		return err
	})
}

// batchHandler sets the outputs of each input.
type batchHandler func(ctx context.Context, inputs []Input, outputs [][]Message) error

// consumption is what the slots of one run of a Consumer share. Its options have their defaults.
type consumption struct {
	ConsumeOptions
	consumer *Consumer
	handle   batchHandler
}

func (c *Consumer) run(ctx context.Context, maxBatch int, handle batchHandler) error {
	o := c.options.withDefaults()
	if o.DeadLetter != "" {
		if err := topic.Validate(o.DeadLetter); err != nil {
			return invalid{fmt.Errorf("the dead-letter topic: %w", err)}
		}
	}

	o.MaxBatch = maxBatch
	o.Group.Deletions = o.OnDeleted != nil
	o.Group.deadLetter = o.DeadLetter
	return c.client.JoinGroup(ctx, o.Group, (&consumption{ConsumeOptions: o, consumer: c, handle: handle}).work)
}

// Pause keeps further calls of the handler and of OnDeleted from beginning, until Resume. It doesn't wait for running
// calls, whose results are still committed. The member keeps its slots, and takes part in rebalances.
func (c *Consumer) Pause() { c.resumed.CompareAndSwap(nil, new(make(chan struct{}))) }

// Resume ends a pause, if there is one.
func (c *Consumer) Resume() {
	if resumed := c.resumed.Swap(nil); resumed != nil {
		c.pauses.Add(1)
		close(*resumed)
	}
}

// Paused reports whether the consumer is paused.
func (c *Consumer) Paused() bool { return c.resumed.Load() != nil }

// awaitResume waits until the consumer isn't paused, or ctx ends.
func (c *Consumer) awaitResume(ctx context.Context) {
	for resumed := c.resumed.Load(); resumed != nil && wait.For(ctx, *resumed); {
		resumed = c.resumed.Load()
	}
}

// Slots returns the numbers of the slots that the member holds, in order. It doesn't ask the cluster, so a member
// that is cut off still lists slots that it may have lost.
func (c *Consumer) Slots() (slots []int) {
	for key := range c.leases.Range {
		if lease := key.(*Lease); lease.owned.Err() == nil {
			slots = append(slots, lease.Slot)
		}
	}
	slices.Sort(slots)
	return slices.Compact(slots)
}

// Lag asks the cluster for the lag of the whole group. It has the errors of Client.Group, and ErrRefused with the
// text of Group.LagError.
func (c *Consumer) Lag(ctx context.Context) (Lag, error) {
	g, err := c.client.Group(ctx, c.options.Group.Name, DescribeOptions{Lag: true})
	if err != nil {
		return Lag{}, err
	}
	if g.Lag == nil {
		return Lag{}, fmt.Errorf("%w: the node can't measure the lag: %s", ErrRefused, g.LagError)
	}
	return *g.Lag, nil
}

// Stats returns the counters.
func (c *Consumer) Stats() ConsumerStats {
	return ConsumerStats{Handled: c.handled.Load(), Failures: c.failures.Load(), DeadLetters: c.deadLetters.Load()}
}
