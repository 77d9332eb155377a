package replica

import (
	"context"
	"fmt"
	"time"

	"chorale/internal/wait"
	"chorale/node/recovery/subscription"

	"github.com/hashicorp/raft"
)

// This file makes reads linearizable on any node. The node asks the leader where the stream ends, and waits until it
// has applied that much. The leader first confirms that it still leads, because a deposed leader could answer with an
// old end. node/consensus/reads.go explains how.

const (
	// arrivalWait is how long a reader waits for this node to catch up to a position. After that, the client tries
	// another node.
	arrivalWait = 2 * time.Second
	// endWait limits how long a reader waits for the leader to say where the stream ends.
	endWait = 2 * time.Second
	// closeEarly is how long before a time a node may ask the leader to close it. A follower's copy of the cluster's clock
	// is late by the delay of a health request. If it waited for that copy, every read until now would be as late.
	closeEarly = 10 * time.Millisecond
)

// ClusterEnd asks the leader for the end of the stream, which includes every message acknowledged before the call.
// Deletions hide earlier messages, so ClusterEnd waits until this node has applied them. Errors wrap ErrUnavailable.
func (r *Replica) ClusterEnd(ctx context.Context) (end uint64, err error) {
	end, _, err = r.askLeader(ctx, 0)
	return end, err
}

// askLeader is ClusterEnd. On a follower, it also returns the index of the leader's last command. For closeTime,
// see EndRequest.
func (r *Replica) askLeader(ctx context.Context, closeTime int64) (end, index uint64, err error) {
	leader, local := r.raft.AwaitLeader(ctx)
	if leader == "" {
		return 0, 0, errNoLeader
	}

	limited := wait.WithDeadline(ctx, time.Now().Add(endWait))
	defer limited.Stop()
	ctx = limited
	if local {
		end, err = r.calls.End(ctx, EndRequest{CloseTime: closeTime})
		return end, 0, err
	}

	requests := r.readIndexRequests
	if closeTime != 0 {
		requests = r.closeRequests
	}
	answer, err := requests.ask(ctx, leader, closeTime)
	if err != nil {
		return 0, 0, fmt.Errorf("%w: the leader did not say where the stream ends, so this node can't tell whether it has "+
			"the newest messages: %w", ErrUnavailable, err)
	}
	if answer.lastDeletion > r.fsm.End() && r.tip.Wait(ctx, answer.lastDeletion-1) != nil {
		return 0, 0, fmt.Errorf("%w: this node is behind: it hasn't applied the latest deletion of topics", ErrUnavailable)
	}
	return answer.end, answer.index, nil
}

// CommitBarrier makes the leader commit an entry. Unlike a read, that shows that the cluster can store entries. So it
// fails while the disks are nearly full.
func (r *Replica) CommitBarrier(ctx context.Context) error {
	return r.askForBarrier(ctx, EndRequest{Barrier: true})
}

// commitPurgeBarrier is like CommitBarrier, but may use the disk reserve. The purge of the log after an erasure can
// need one more applied entry, which an idle cluster would never produce.
func (r *Replica) commitPurgeBarrier(ctx context.Context) error {
	return r.askForBarrier(ctx, EndRequest{Barrier: true, ForPurge: true})
}

func (r *Replica) askForBarrier(ctx context.Context, q EndRequest) error {
	leader, local := r.raft.Leader()
	if leader == "" {
		return errNoLeader
	}

	ctx, cancel := context.WithTimeout(ctx, endWait)
	defer cancel()
	if local {
		_, err := r.calls.End(ctx, q)
		return err
	}
	_, _, _, err := r.env.Peers.LeaderEnd(ctx, leader, q)
	return err
}

// Sync waits until this node has applied every entry that any node had applied before the call. Waiting for the last
// message wouldn't be enough: retention removes messages with a command that has no seq. Errors wrap ErrUnavailable.
func (r *Replica) Sync(ctx context.Context) error { return r.sync(ctx, 0) }

// CloseTime is like Sync, but this node then also has all messages that will ever have a time before t, in ns. It waits
// for a time in the future. leader/closedtime.go has the rule.
func (r *Replica) CloseTime(ctx context.Context, t int64) error {
	// Wait here, because the request to the leader has a short timeout, and other reads share it.
	if early := time.Unix(0, t).Sub(r.clock.Time()) - closeEarly; early > 0 && !wait.Sleep(ctx, early) {
		return fmt.Errorf("%w: the read ends at a time in the future, and the call ended before that time: %w",
			ErrUnavailable, ctx.Err())
	}
	return r.sync(ctx, t)
}

func (r *Replica) sync(ctx context.Context, closeTime int64) error {
	_, index, err := r.askLeader(ctx, closeTime)
	if err != nil || index == 0 {
		return err
	}

	limited := wait.WithDeadline(ctx, time.Now().Add(arrivalWait))
	defer limited.Stop()
	if r.fsm.AwaitIndex(limited, index) != nil {
		return fmt.Errorf("%w: this node is behind: it hasn't applied the leader's last command", ErrUnavailable)
	}
	return nil
}

// AwaitSeq waits until this node has applied seq. It returns a *subscription.BeyondEndError if the stream ends before
// seq. It returns ErrUnavailable if the message exists but doesn't reach this node in time.
func (r *Replica) AwaitSeq(ctx context.Context, seq uint64) error {
	if seq <= r.fsm.End() || r.readIndexRequests.knowsCommitted(seq) {
		return r.awaitCommitted(ctx, seq)
	}

	end, err := r.ClusterEnd(ctx)
	if err != nil {
		return err
	}
	if seq > end {
		return &subscription.BeyondEndError{After: seq, End: end}
	}
	return r.awaitCommitted(ctx, seq)
}

// awaitCommitted is like AwaitSeq for a seq that is known to exist, so it doesn't ask the leader.
func (r *Replica) awaitCommitted(ctx context.Context, seq uint64) error {
	if seq <= r.fsm.End() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, arrivalWait)
	defer cancel()
	if r.tip.Wait(ctx, seq-1) != nil && seq > r.fsm.End() {
		return fmt.Errorf("%w: message %d has not arrived on this node, which has messages up to %d",
			ErrUnavailable, seq, r.fsm.End())
	}
	return nil
}

// Snapshot returns a snapshot of the replicated state, with every change that was acknowledged before the call. If
// this node can't catch up in time, the error wraps ErrUnavailable. Release the snapshot soon: until then, changed data
// is in memory twice.
func (r *Replica) Snapshot(ctx context.Context) (raft.FSMSnapshot, error) {
	if err := r.Sync(ctx); err != nil {
		return nil, err
	}
	return r.raft.Capture()
}
