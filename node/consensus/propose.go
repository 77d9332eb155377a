package consensus

import (
	"context"
	"errors"

	"chorale/internal/wait"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// This file has the ways into the Raft log. They share one queue (the committer), which makes entries of them and
// answers in order. Nothing is forwarded: on a node that doesn't lead, they fail with failure.ErrUnavailable.

// ErrDisksFull marks the refusal of an entry that may not use the disk reserve.
var ErrDisksFull = errors.New("its disks are nearly full")

// enqueue is the only way into the committer's queue. While the disks are nearly full, it refuses a proposal unless its
// purpose may use the reserve; raftfsm/reserve.go has the rule. After an error, p.done isn't called.
func (n *Node) enqueue(p proposal) error {
	// The proposal counts before it is checked, so that concurrent ones can't all take the same room.
	log := n.logSize(n.committer.proposedBytes.Add(p.bytes()) - p.bytes())

	var err error
	if !p.purpose.MayUseReserve() {
		err = n.options.CheckDisks(log)
	}
	if err == nil && !n.committer.put(p) {
		err = errShuttingDown
	}

	if err != nil {
		n.committer.proposedBytes.Add(-p.bytes())
	}
	return err
}

// LogSize returns the size of the log that this node has applied.
func (n *Node) LogSize() raftfsm.LogSize { return n.logSize(0) }

// logSize adds proposals to the applied log. Their padding is left out, because batches share entries, and only a few
// entries are pending.
func (n *Node) logSize(proposedBytes int64) raftfsm.LogSize {
	size := raftfsm.LogSize{Bytes: n.fsm.state.LogBytes() + proposedBytes}
	if raftNode := n.running(); raftNode != nil {
		size.Entries = raftNode.AppliedIndex()
	}
	return size
}

// Submit queues an encoded batch of messages for the next group commit. It doesn't wait for room in the queue, so the
// caller must apply backpressure.
//
// The callback is called exactly once and must not block. It gets the outcomes after a majority has stored the batch
// and this node has applied it. The caller must not change the batch until then. Errors wrap failure.ErrUnavailable or
// failure.ErrUnknown.
func (n *Node) Submit(batch []byte, purpose raftfsm.Purpose, done func([]raftfsm.Outcome, error)) {
	err := n.enqueue(proposal{
		batch:   batch,
		purpose: purpose,
		done:    func(outcomes []raftfsm.Outcome, _ raftfsm.Result, err error) { done(outcomes, err) },
	})
	if err != nil {
		done(nil, err)
	}
}

// Propose commits a command of package raftfsm, and waits until this node has applied it. If the state machine doesn't
// accept the command, the error is a failure.Rejection. The other errors are those of Commit.
func (n *Node) Propose(ctx context.Context, command any) error {
	result, err := n.Commit(ctx, raftfsm.Encode(command))
	if err == nil && result.Err != nil {
		return failure.Rejection{Err: result.Err}
	}
	return err
}

// Commit commits an encoded command after all earlier proposals, and returns its result.
//
// An error that wraps failure.ErrUnavailable means that nothing was stored. After failure.ErrUnknown or the error of
// ctx, the command may still be applied.
func (n *Node) Commit(ctx context.Context, command []byte) (raftfsm.Result, error) {
	return n.commit(ctx, proposal{command: command, purpose: raftfsm.PurposeOf(command)})
}

// CloseTime commits an entry that has the leader's time from after the call began. It shares the entry with concurrent
// calls and with batches. If there are no batches, it is a publish entry without any. The errors are those of Commit.
func (n *Node) CloseTime(ctx context.Context) error {
	_, err := n.commit(ctx, proposal{closesTime: true, purpose: raftfsm.ForClosingTime})
	return err
}

// commit queues a proposal without a batch, and waits for its result.
func (n *Node) commit(ctx context.Context, p proposal) (raftfsm.Result, error) {
	type answer struct {
		result raftfsm.Result
		err    error
	}

	answered := make(chan answer, 1)
	p.done = func(_ []raftfsm.Outcome, result raftfsm.Result, err error) { answered <- answer{result, err} }
	if err := n.enqueue(p); err != nil {
		return raftfsm.Result{}, err
	}

	select {
	case a := <-answered:
		return a.result, a.err
	case <-ctx.Done():
		return raftfsm.Result{}, ctx.Err()
	}
}

// AwaitProposals waits until all earlier proposals have their results. Unlike a barrier, it writes nothing. A result
// can be unknown, but ConfirmRead then fails until that entry is either applied or lost. The error is that of ctx.
func (n *Node) AwaitProposals(ctx context.Context) error {
	c := n.committer
	c.mu.Lock()
	earlier := c.queued
	c.mu.Unlock()

	for {
		c.mu.Lock()
		answered := c.answered
		finished := c.finished
		c.mu.Unlock()

		if answered >= earlier {
			return nil
		}
		if !wait.For(ctx, finished) {
			return ctx.Err()
		}
	}
}
