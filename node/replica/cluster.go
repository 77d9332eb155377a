package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/node/leader/expiry"
	"chorale/raftfsm"
)

// RetentionStatus describes the retention policies and the unexpired part of the stream.
type RetentionStatus struct {
	raftfsm.Retention
	Oldest     uint64 // seq of the oldest message
	OldestTime int64  // time of the oldest message, or 0 if it isn't in a file yet
	Bytes      int64  // total size of the data files
	Subtrees   raftfsm.Subtrees
}

// Retention returns the retention status, including all changes committed before the call. It returns ErrNotLeader if this
// node isn't the leader.
func (r *Replica) Retention(ctx context.Context) (RetentionStatus, error) {
	if err := r.raft.ConfirmLeader(ctx); err != nil {
		return RetentionStatus{}, err
	}
	m := r.history.Manifest()
	k := RetentionStatus{Retention: r.fsm.View().Retention, Subtrees: r.fsm.Subtrees(), Oldest: m.Oldest(), Bytes: r.history.Stats().Bytes}
	if len(m.Files) > 0 {
		k.OldestTime = m.Files[0].FirstTime
	}
	return k, nil
}

// Preview returns what a policy would delete now. It returns ErrNotLeader if this node isn't the leader.
func (r *Replica) Preview(ctx context.Context, policy retention.Rule) (expiry.Deletion, error) {
	if err := r.raft.ConfirmLeader(ctx); err != nil {
		return expiry.Deletion{}, err
	}
	d, err := r.expirer().Preview(ctx, policy)
	if err != nil {
		return d, fmt.Errorf("%w: counting what would be deleted: %w", ErrUnavailable, err)
	}
	return d, nil
}

func (r *Replica) expirer() *expiry.Expirer {
	return expiry.New(expiry.Options{
		State: r.fsm.FSM, History: r.history, Topics: r.topics, Source: r.source(), ForgetEvery: r.settings.ForgetEvery,
		Command: r.raft.Commit, Uptime: func() int64 { return r.clock.Now().Uptime }, Log: r.log,
	})
}

// SetRetention replaces the retention of the whole stream. It returns ErrNotLeader if this node isn't the leader.
func (r *Replica) SetRetention(ctx context.Context, change raftfsm.SetRetention) error {
	err := r.configure(ctx, raftfsm.Encode(change))
	if err == nil {
		r.log.Info("retention of the stream changed", "age", time.Duration(change.Age), "bytes", change.Bytes)
	}
	return err
}

// SetRules changes the retention rules of some filters. A refusal wraps ErrInvalid or access.ErrDenied. SetRules returns
// ErrNotLeader if this node isn't the leader.
func (r *Replica) SetRules(ctx context.Context, change raftfsm.SetRules) error {
	err := r.configure(ctx, raftfsm.Encode(change))
	if err == nil {
		r.log.Debug("retention rules of subtrees changed", "rules", len(change.Rules))
	}
	return err
}

// ClusterSettings returns the settings of the cluster, as far as this node knows. They are zero before the
// cluster is bootstrapped.
func (r *Replica) ClusterSettings() raftfsm.Settings { return r.fsm.Settings() }

// ChangeSettings applies the nonzero fields of its argument to the cluster's settings, and returns the complete new
// settings. It returns ErrNotLeader if this node isn't the leader.
func (r *Replica) ChangeSettings(ctx context.Context, change raftfsm.Settings) (raftfsm.Settings, error) {
	if err := r.configure(ctx, raftfsm.Encode(change)); err != nil {
		return raftfsm.Settings{}, err
	}
	now := r.ClusterSettings()
	r.log.Info("cluster settings changed", "segment_size", now.SegmentBytes, "payload_limit", now.PayloadLimit, "topic_limit", now.TopicLimit)
	return now, nil
}

// configure commits a command that changes the retention, rules or settings of the cluster.
//
// A request can be held up in a partition or a paused node until its caller has given up and made a newer change. Its
// cancellation then arrives right after it. Confirming the leadership first leaves time for that, so the old change is dropped.
func (r *Replica) configure(ctx context.Context, command []byte) error {
	if err := r.raft.ConfirmLeader(ctx); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	result, err := r.raft.Commit(ctx, command)
	switch {
	case err != nil:
		return err
	case errors.Is(result.Err, raftfsm.ErrBadRetention), errors.Is(result.Err, raftfsm.ErrBadSettings), errors.Is(result.Err, retention.ErrBad):
		return fmt.Errorf("%w: %w", ErrInvalid, result.Err)
	case errors.Is(result.Err, access.ErrDenied):
		return result.Err
	case result.Err != nil:
		return fmt.Errorf("%w: %w", ErrUnavailable, result.Err)
	}
	return nil
}

// Producer describes a producer. The result is zero if the producer is unknown. Producer first waits for batches in flight. It
// returns ErrNotLeader if this node isn't the leader.
func (r *Replica) Producer(ctx context.Context, id message.ProducerID) (raftfsm.Producer, error) {
	if err := r.raft.ConfirmLeader(ctx); err != nil {
		return raftfsm.Producer{}, err
	}
	p, _ := r.fsm.Producer(id)
	return p, nil
}

// OpenProducer fences the other instances of a producer, and returns the number of its last unit. It returns raftfsm.ErrFenced
// if a higher instance was opened, and ErrNotLeader if this node isn't the leader. The call is safe to repeat.
func (r *Replica) OpenProducer(ctx context.Context, id message.ProducerID, team access.ID, instance uint64) (last uint64, err error) {
	if _, leads := r.raft.Leader(); !leads {
		return 0, ErrNotLeader
	}
	command := raftfsm.Encode(raftfsm.OpenProducer{Producer: id, Team: team, Instance: instance, Uptime: r.clock.Now().Uptime})
	if err := r.checkDisks(len(command)); err != nil {
		return 0, err
	}
	result, err := r.raft.Commit(ctx, command)
	switch p, known := r.fsm.Producer(id); {
	case err != nil:
		return 0, err
	case result.Err != nil && !errors.Is(result.Err, raftfsm.ErrFenced):
		return 0, fmt.Errorf("%w: %w", ErrUnavailable, result.Err)
	case !known:
		return 0, fmt.Errorf("%w: the cluster has already forgotten the producer", ErrUnavailable)
	case p.Instance != instance:
		return 0, raftfsm.ErrFenced
	default:
		return p.Last, nil
	}
}
