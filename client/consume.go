package client

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"chorale/internal/topic"
)

const defaultAttempts, defaultBatch = 3, 500

// ConsumeOptions configure Consume and ConsumeBatches.
type ConsumeOptions struct {
	Group GroupOptions
	// DeadLetter, if set, lets a slot continue after a message has failed Attempts times. The message is then copied to
	// the topic DeadLetter/_dead/TOPIC, exactly once, and waits there for RetryDeadLetters. The token must be allowed to
	// publish to DeadLetter/**. Experimental.
	DeadLetter string
	// Attempts is how often a message fails before it becomes a dead letter. The default is 3, and a negative value
	// means no limit. The count begins again if the slot moves. Experimental.
	Attempts int
	// MaxBatch limits the messages in one call of the handler of ConsumeBatches. The default is 500.
	MaxBatch int
	// OnFailure is called after each failed attempt. For a gap or a deletion, the Input has a seq, but no topic. Without
	// OnFailure, the default logger of package slog warns.
	OnFailure func(Input, error)
	// OnExpired is called when retention has deleted messages before the group has handled them. Without it, such a gap
	// holds up its slot until an operator skips it. See SubscribeOptions.OnExpired.
	OnExpired func(Gap)
	// OnDeleted is called when topics were deleted, so that you can remove your own copies. Each slot that may have such
	// topics calls it at least once, in order with its messages. Deletion.Matches matches only the topics of that
	// slot. An error holds up the slot. Erasures wait for groups that set OnDeleted. Experimental.
	OnDeleted func(context.Context, Deletion) error
}

// Input is a message for the handler of Consume. Each attempt gets its own copy, so you may change or keep it.
type Input struct {
	Delivery
	Slot int
	// Lease is the fencing token of the slot; see Lease.Token.
	Lease uint64
	// Attempt counts from 1.
	Attempt int
	// Letter is 0, or the ID of the dead letter that is being retried. Such a message comes after later ones of its topic,
	// so don't take its lower seq for a repeat. Experimental.
	Letter uint64
}

// forProgram returns a copy that the program may change. The next attempt and the dead letter need the stored message.
func (in Input) forProgram() Input {
	in.Delivery = in.Clone()
	return in
}

// Consume works as a member of a group until ctx ends. It passes each message of the member's slots to handle, and
// commits the position together with the messages that handle returns. So these outputs are stored exactly once, and in
// the order of their inputs, whatever fails. They can't have conditions.
//
// Other effects of handle happen at least once: after a failure, the next owner of a slot repeats what wasn't
// committed. To make them exactly once, store Input.Seq in the same transaction; see docs/reference/groups.md.
// Without outputs, a slot commits once per second, and before it moves to another member.
//
// A message fails if handle returns an error or an invalid output, or panics. It then holds up its slot, and nothing
// else. Consume tells the operators, and tries again after a pause that grows from 100 ms to 10 s. That ends when the
// message succeeds, becomes a dead letter, or is skipped or deleted. The same applies if the cluster refuses an
// output, except that Consume repeats the commit and not the call. runtime.Goexit ends Consume with an error.
//
// Each slot has its own goroutines, so handle and the callbacks must be safe for concurrent use. Calls of handle for
// one lease never overlap. Their context ends when ctx does, when the slot is lost, or when the message is skipped. It
// has no deadline.
//
// After ctx has ended, Consume commits what was handled, leaves the group, and returns nil. It has the errors of
// JoinGroup. It always waits for handle to return, but it leaves the group after at most GroupOptions.Timeout.
func (c *Client) Consume(
	ctx context.Context, o ConsumeOptions, handle func(context.Context, Input) ([]Message, error),
) error {
	if o.MaxBatch != 0 {
		return fmt.Errorf("%w: MaxBatch has no effect on Consume: use ConsumeBatches", ErrInvalid)
	}

	o.MaxBatch = 1
	return c.consume(ctx, o, func(ctx context.Context, inputs []Input, outputs [][]Message) (err error) {
		outputs[0], err = handle(ctx, inputs[0])
		return err
	})
}

// ConsumeBatches is like Consume, but passes several messages of one slot at once, for example for one transaction. A
// batch has the messages that have arrived: it never waits for more. handle returns nil, or the outputs of each input,
// at the index of that input.
//
// If handle fails, it gets each half of the batch, and so on until the bad message is alone. Only those attempts count.
// If a batch hangs, a first skip cancels it, and handle gets its messages one by one. A second one skips the bad
// message.
func (c *Client) ConsumeBatches(
	ctx context.Context, o ConsumeOptions, handle func(context.Context, []Input) ([][]Message, error),
) error {
	if o.MaxBatch < 0 {
		return fmt.Errorf("%w: MaxBatch is %d: it must not be negative", ErrInvalid, o.MaxBatch)
	}

	o.MaxBatch = cmp.Or(o.MaxBatch, defaultBatch)
	return c.consume(ctx, o, func(ctx context.Context, inputs []Input, outputs [][]Message) error {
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

// consumer is what the slots of one call of Consume share.
type consumer struct {
	ConsumeOptions
	handle batchHandler
}

func (c *Client) consume(ctx context.Context, o ConsumeOptions, handle batchHandler) error {
	if o.DeadLetter != "" {
		if err := topic.Validate(o.DeadLetter); err != nil {
			return invalid{fmt.Errorf("the dead-letter topic: %w", err)}
		}
	}

	o.Attempts = cmp.Or(o.Attempts, defaultAttempts)
	o.Group.Deletions = o.OnDeleted != nil
	o.Group.deadLetter = o.DeadLetter
	return c.JoinGroup(ctx, o.Group, (&consumer{ConsumeOptions: o, handle: handle}).work)
}

// failed tells the program of a failed attempt.
func (c *consumer) failed(in Input, err error) {
	if c.OnFailure != nil {
		c.OnFailure(in.forProgram(), err)
		return
	}

	text := "a slot is blocked, so this partition of the group gets no more messages: fix the cause, " +
		"or use chorale groups skip"
	if c.givesUp(in) {
		text = "a message becomes a dead letter, because its handler keeps failing: see chorale groups dead-letters"
	} else if c.DeadLetter != "" && in.Topic != "" && c.Attempts > 0 {
		text = "a message has failed, and is tried again"
	}
	slog.Warn(text, "group", c.Group.Name, "slot", in.Slot, "seq", in.Seq, "topic", in.Topic, "attempt", in.Attempt,
		"error", err)
}

// givesUp reports whether an input that has just failed becomes a dead letter.
// An input without a topic stands for a gap or a deletion, which can't be set aside.
func (c *consumer) givesUp(in Input) bool {
	if in.Letter != 0 { // it must not hold up the other letters
		return in.Attempt >= c.Attempts
	}
	return c.DeadLetter != "" && in.Topic != "" && c.Attempts > 0 && in.Attempt >= c.Attempts
}
