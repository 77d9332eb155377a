package erasure

import (
	"context"

	"chorale/internal/retention"
	"chorale/raftfsm"
)

// A consumer, such as a group, may have copied messages into its own database. So the cluster keeps the tombstone of a
// deletion until each consumer has handled it, and only then releases it. This file finds out who is still awaited.

// Consumers is what deletions need to know about the readers that keep their positions in registers. Package groups
// implements it, so that the core of a node doesn't depend on groups.
type Consumers interface {
	// Behind returns the consumers that have yet to handle an awaited deletion, or have missed an erasure. The error
	// is that of the context, or says that a register can't be decoded.
	Behind(context.Context, raftfsm.Registers, *retention.Deletions) ([]Consumer, error)

	// HaveFailure reports whether a consumer has recorded a failure of an erased message. Such a record has the topic,
	// and may quote the payload. The implementation must remove it without the help of a client.
	HaveFailure(all raftfsm.Registers, isErased func(topic string, seq uint64) bool) bool
}

// Consumer is a reader that may have copies of deleted messages.
type Consumer struct {
	Name    string
	Filters []string
	// Pending has one tombstone for each deletion that it has yet to handle, oldest first.
	Pending []*retention.Tombstone
	// Missed has the erasures that it has passed without handling them.
	Missed raftfsm.Numbers
}

// survey says which deletions wait for which consumers at one moment.
type survey struct {
	record    *retention.Deletions
	deletions []*retention.Tombstone // one tombstone for each deletion that isn't released, oldest first
	consumers []Consumer
	pending   map[uint64]bool // the seqs of the deletions that a consumer has yet to handle
}

func (d *Director) takeSurvey(ctx context.Context) (survey, error) {
	// The registers are read last, so they have every consumer that has read a message before its deletion.
	deletions := d.State.TrimPoints().Deletions()
	consumers, err := d.Consumers.Behind(ctx, d.State.Registers(), deletions)
	if err != nil {
		return survey{}, err
	}

	s := survey{record: deletions, deletions: deletions.Awaited(), consumers: consumers, pending: map[uint64]bool{}}
	for _, c := range consumers {
		for _, n := range c.Pending {
			s.pending[n.Seq] = true
		}
	}
	return s, nil
}
