package leader

import (
	"context"

	"chorale/node/replica/erasure"
	"chorale/raftfsm"
)

// This file has the operator's calls about erasures, which are deletions that also remove the bytes from all nodes.
// Package erasure does the work, in batches. An erasure can't reach backups, so the cluster records where they are.

// ErasureStatus describes all erasures.
type ErasureStatus struct {
	erasure.Status
	// Problem says why the files of the current batch can't be rewritten, or is "".
	Problem string
	// UnpurgedMembers returns the members that may still have the bytes of a batch.
	UnpurgedMembers func(batch uint64) []erasure.UnpurgedMember
}

// Erasures returns the status of erasures, including all that were accepted before the call.
func (c *Calls) Erasures(ctx context.Context) (ErasureStatus, error) {
	if err := c.raft.ConfirmRead(ctx); err != nil {
		return ErasureStatus{}, err
	}
	all, err := c.duties.Erasures.Status(ctx)
	return ErasureStatus{all, c.duties.Erasures.Problem(), c.duties.Erasures.UnpurgedMembers}, err
}

// BeginErasures makes the waiting erasures begin as soon as possible. They normally wait for the erase interval, so
// that many share one rewrite of the files.
func (c *Calls) BeginErasures(ctx context.Context) error {
	return c.configure(ctx, raftfsm.BeginErasures{Time: c.duties.Clock.Time().UnixNano()})
}

// AwaitedConsumers returns the groups that have yet to handle a deletion, and so may still have copies of its messages.
// It returns nil unless this node leads.
func (c *Calls) AwaitedConsumers() []erasure.Consumer { return c.duties.Erasures.Awaited() }

// RecordBackup notes a backup, or forgets its place if it has no Index. It sets the time itself.
func (c *Calls) RecordBackup(ctx context.Context, b raftfsm.Backup) error {
	b.Time = c.duties.Clock.Time().UnixNano()
	return c.configure(ctx, raftfsm.RecordBackup{Backup: b})
}
