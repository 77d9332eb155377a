package replica

import (
	"context"

	"chorale/access"
	"chorale/message"
	"chorale/raftfsm"
)

// Policy returns the tokens and quotas as far as this node knows, and a channel that is closed when they change.
func (r *Replica) Policy() (*access.Policy, <-chan struct{}) { return r.fsm.Policy() }

// ChangeAccess changes a token or a quota. A refusal is an error of package access. ChangeAccess returns ErrNotLeader if this
// node isn't the leader.
func (r *Replica) ChangeAccess(ctx context.Context, c access.Change) error {
	if _, leads := r.leadership.now(); !leads {
		return ErrNotLeader
	}
	result, err := r.put(ctx, raftfsm.Encode(c))
	if err != nil {
		return err
	}
	return result.Err
}

// Sync waits until this node has applied all messages that were acknowledged before the call, and the commands before them.
// Errors wrap ErrUnavailable.
func (r *Replica) Sync(ctx context.Context) error {
	end, err := r.clusterEnd(ctx)
	if err != nil {
		return err
	}
	return r.awaitSeq(ctx, end)
}

// Audit appends a record to the audit log. It bypasses the limits on other messages, so that an operator can act when the disks
// or the queues are full. It returns ErrNotLeader if this node isn't the leader.
func (r *Replica) Audit(ctx context.Context, record []byte) error {
	if _, leads := r.leadership.now(); !leads {
		return ErrNotLeader
	}
	var b message.Builder
	b.Add(0, message.Entry{Topic: access.AuditTopic, Draft: message.Draft{Payload: record}})
	result := make(chan error, 1)
	done := func(_ []raftfsm.Outcome, _ raftfsm.Result, err error) { result <- err }
	if !r.committer.put(proposal{batch: b.Encode(nil, message.ProducerID{}), done: done}) {
		return errShuttingDown
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
