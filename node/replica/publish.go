package replica

import (
	"context"
	"fmt"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/consensus"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// All errors of publishes and subscriptions wrap one of these, or come from package segments. See package failure.
var (
	ErrInvalid     = failure.ErrInvalid
	ErrUnavailable = failure.ErrUnavailable
	ErrNotLeader   = failure.ErrNotLeader
	ErrUnknown     = failure.ErrUnknown

	errNoLeader = fmt.Errorf("%w: no leader is known", ErrUnavailable)
)

// PayloadError is the error for a batch with a payload above the cluster's limit.
type PayloadError struct {
	Limit int
	Text  string // the leader's error message
}

func newPayloadError(p payload, limit int) *PayloadError {
	text := fmt.Sprintf("message %d of the batch: payload of %s: at most %s are allowed",
		p.index, message.Size(p.bytes), message.Size(limit))
	return &PayloadError{limit, text}
}

func (e *PayloadError) Error() string { return e.Text }

// Submit publishes an encoded batch. A follower forwards the batch to the leader. Submit blocks while the queue is
// full. If no leader is known, it also blocks for up to consensus.LeaderWait.
//
// The callback is called exactly once and must not block. The caller must not change the batch until the callback
// runs. One goroutine's batches are answered in order, except that a refusal can overtake earlier results. Errors wrap
// ErrInvalid, ErrUnavailable or ErrUnknown.
func (r *Replica) Submit(ctx context.Context, by Publisher, batch []byte, done func([]raftfsm.Outcome, error)) {
	found, done := r.accept(ctx, batch, done)
	if done == nil {
		return
	}
	r.pressure.Wait(ctx)
	switch leader, local := r.raft.AwaitLeader(ctx); {
	case local:
		r.propose(ctx, by, batch, found, done)
	case leader == "":
		done(nil, errNoLeader)
	default:
		r.env.Peers.Submit(ctx, leader, by, batch, done)
	}
}

// SubmitLocal is like Submit, but fails with ErrNotLeader instead of forwarding the batch.
func (r *Replica) SubmitLocal(ctx context.Context, by Publisher, batch []byte, done func([]raftfsm.Outcome, error)) {
	found, done := r.accept(ctx, batch, done)
	if done == nil {
		return
	}
	if _, local := r.raft.Leader(); !local {
		done(nil, ErrNotLeader)
		return
	}
	r.propose(ctx, by, batch, found, done)
}

// accept checks a batch and reserves room for it in the queue. It returns a callback that frees the room and then calls
// the given one. If it refuses the batch, it passes the error to the given callback and returns nil.
func (r *Replica) accept(
	ctx context.Context, batch []byte, done func([]raftfsm.Outcome, error),
) (findings, func([]raftfsm.Outcome, error)) {
	found, err := check(batch)
	if err != nil {
		done(nil, fmt.Errorf("%w: %w", ErrInvalid, err))
		return found, nil
	}
	bytes := int64(len(batch))
	if r.fsm.Settings().RecordPublisher == raftfsm.On { // the leader makes a larger copy
		bytes += bytes + int64(message.BatchCount(batch))*message.MaxPublisherBytes
	}
	bytes = min(bytes, r.settings.QueueBytes)
	if err := r.enqueue(ctx, bytes); err != nil {
		done(nil, fmt.Errorf("%w: the queue of %d bytes is full: %w", ErrUnavailable, r.settings.QueueBytes, err))
		return found, nil
	}
	r.progress.accepted.Add(1)
	return found, func(outcomes []raftfsm.Outcome, err error) {
		r.progress.finish(err)
		r.queued.Release(bytes)
		done(outcomes, err)
	}
}

func (r *Replica) enqueue(ctx context.Context, bytes int64) error {
	if r.queued.TryAcquire(bytes) {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.life, cancel)()
	return r.queued.Acquire(ctx, bytes)
}

// payload is the size of a payload and the index of its message in the batch.
type payload struct{ index, bytes int }

// findings is what the leader needs to know about a valid batch.
type findings struct {
	largest         payload // the leader compares it with the cluster's limit
	claimsPublisher bool    // see message.Batch.ClaimsPublisher
	deferred        bool    // see message.Write.AsDeferred
}

// check applies the rules that don't depend on the state of the cluster.
func check(batch []byte) (found findings, err error) {
	b, err := message.ParseBatch(batch)
	if err != nil {
		return found, err
	}
	if err := CheckConditions(&b); err != nil {
		return found, err
	}
	for _, name := range b.Topics {
		validate := topic.CheckPublishable
		if message.IsRegister(name) {
			validate = topic.Validate
		}
		if err := validate(string(name)); err != nil {
			return found, err
		}
	}
	writes, err := b.Writes()
	if err != nil {
		return found, err
	}
	for i, rest := 0, b.Records; i < b.Count-len(writes); i++ {
		var r message.Record
		if r, rest, err = message.Split(rest); err != nil {
			return found, err
		}
		if n := len(r.Payload()); n > found.largest.bytes {
			found.largest = payload{i, n}
		}
	}
	found.claimsPublisher, found.deferred = b.ClaimsPublisher(), message.Deferred(writes)
	return found, nil
}

// propose gives a batch to Raft if this leader has room for it.
func (r *Replica) propose(
	ctx context.Context, by Publisher, batch []byte, found findings, done func([]raftfsm.Outcome, error),
) {
	if limit := int(r.fsm.Settings().PayloadLimit); found.largest.bytes > limit && !found.deferred {
		done(nil, fmt.Errorf("%w: %w", ErrInvalid, newPayloadError(found.largest, limit)))
		return
	}
	if err := r.duties.CheckDisks(len(batch)); err != nil {
		done(nil, err)
		return
	}
	if err := r.pressure.Check(); err != nil {
		done(nil, err)
		return
	}
	if err := r.awaitMemory(ctx); err != nil {
		done(nil, err)
		return
	}
	if err := r.checkPublisher(by, found); err != nil {
		done(nil, err)
		return
	}
	batch, err := r.withPublisher(by, batch, found)
	if err != nil {
		done(nil, err)
		return
	}
	r.raft.Submit(batch, done)
}

// memtablesFull reports whether this node has more memtables than a leader may have.
func (r *Replica) memtablesFull() bool {
	n := int64(r.history.Memtables())
	return n > maxMemtables || n > minMemtables && n*r.fsm.Settings().SegmentBytes > r.settings.HeapBytes/memtableShare
}

// awaitMemory waits while this leader has too many memtables.
func (r *Replica) awaitMemory(ctx context.Context) error {
	for r.memtablesFull() {
		changed := r.history.Changed()
		if !r.memtablesFull() {
			break
		}
		select {
		case <-changed:
			continue
		case <-time.After(consensus.LeaderWait):
			if _, leads := r.raft.Leader(); leads {
				continue
			}
		case <-ctx.Done():
		case <-r.life.Done():
		}
		return fmt.Errorf("%w: the leader's memory is full, "+
			"because a majority of the nodes is slow to write data files", ErrUnavailable)
	}
	return nil
}
