package client

import (
	"context"
	"time"
)

const defaultBatch = 500

// ConsumeOptions configure Consume and ConsumeBatches.
type ConsumeOptions struct {
	Group GroupOptions
	// DeadLetter, if set, lets a slot continue without a message whose error is Permanent, or that keeps failing. The
	// message is then copied to the topic DeadLetter/_dead/TOPIC, exactly once, and waits there for RetryDeadLetters. The
	// token must be allowed to publish to DeadLetter/**. Experimental.
	DeadLetter string
	// Attempts is how often a message must fail before it becomes a dead letter. The default is 3, and a negative value
	// means no limit. The count begins again if the slot moves. Experimental.
	Attempts int
	// DeadLetterAfter is how long it must also have been failing, so that an outage of a database makes no dead letters.
	// The default is 5 minutes, or none if Attempts is 1 or 2. A negative value means none. The time begins again if the
	// slot moves, and after a pause or a Temporary error. Experimental.
	DeadLetterAfter time.Duration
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
//
// To pause the member, or to see its slots, lag and counters, use Client.Consumer.
func (c *Client) Consume(
	ctx context.Context, o ConsumeOptions, handle func(context.Context, Input) ([]Message, error),
) error {
	return c.Consumer(o).Run(ctx, handle)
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
	return c.Consumer(o).RunBatches(ctx, handle)
}
