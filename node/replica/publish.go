package replica

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/consensus"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// This file takes a client's batch to Raft, and applies backpressure on the way.
//
// The problem: a batch is acknowledged once it is in the Raft log, but most of its cost comes later. It stays in a
// memtable until a majority has written a segment, and compaction then merges that segment with others. Publishers can
// be faster than either step, and an acknowledged message can't be dropped.
//
// The rule: work can pile up in four places. Each has a limit, which applies before the batch enters the log.
//
//   - The queue. A node has at most Settings.QueueBytes of unanswered batches. Further ones wait (accept).
//   - Compaction. If several merges are due, the client's node delays large batches. At a far higher limit, the leader
//     refuses batches (compaction.Pressure).
//   - The disks. The leader refuses batches unless it has room, and a majority does (leader.Duties.CheckDisks).
//   - The memtables. While the leader has more than maxMemtables, batches wait (awaitMemory). The limit is lower if
//     memory is scarce.
//
// A waiting batch blocks its caller, so the delay reaches the publisher. A refusal
// is ErrUnavailable: nothing was stored, and the client can safely try again. The leader's own commands don't pass
// through here, because they are what frees memory and disks.
//
// For example, suppose that clients publish 96 MiB/s, but a majority writes segments at only 64 MiB/s. With segments
// of 16 MiB, the leader gains two memtables per second. After about four seconds it has nine, and batches wait until a
// segment enters the manifest. From then on, the clients get 64 MiB/s.
//
// Without the rule, that leader would grow by almost 2 GiB per minute until it is killed. Likewise, an unlimited
// backlog would make readers open ever more small files.
//
// LevelDB and RocksDB do the same: they delay writes, and then stop them, when flushes or compaction fall behind. See
// "Write Stalls" in RocksDB's wiki.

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
	r.pressure.Wait(ctx, len(batch)) // in the queue, a delayed bulk load would leave no room for other batches
	found, done := r.accept(ctx, batch, done)
	if done == nil {
		return
	}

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

// accept checks a batch and reserves its bytes in the queue. It returns a callback that frees them and then calls
// done. If it refuses the batch, it passes the error to done and returns nil.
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
	bytes = min(bytes, r.settings.QueueBytes) // more would never fit, even into an empty queue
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

// enqueue reserves bytes in the queue. It waits until they are free, ctx ends, or the replica stops.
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
	claimsPublisher bool    // the client has set the header that only the cluster may set
	// uncomposed has the topics that must exist already, because their names aren't topic.Composed.
	uncomposed []string
	topics     [][]byte // of the batch, including its registers
	// checkpoints has the largest payload of each topic's checkpoints, in bytes.
	checkpoints map[string]int
}

func (f *findings) addCheckpoint(name string, payloadBytes int) {
	if f.checkpoints == nil {
		f.checkpoints = map[string]int{}
	}
	f.checkpoints[name] = max(f.checkpoints[name], payloadBytes)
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
		if !topic.Composed(name) && !isDerived(name) {
			found.uncomposed = append(found.uncomposed, string(name))
		}
	}

	writes, err := b.Writes()
	if err != nil {
		return found, err
	}
	// The writes to registers come last, and the payload limit doesn't apply to them.
	for i, rest := 0, b.Records; i < b.Count-len(writes); i++ {
		var r message.Record
		if r, rest, err = message.Split(rest); err != nil {
			return found, err
		}
		if n := len(r.Payload()); n > found.largest.bytes {
			found.largest = payload{i, n}
		}
		if name := b.Topics[r.Topic()]; r.IsCheckpoint(name) {
			found.addCheckpoint(string(name), len(r.Payload()))
		}
	}

	found.claimsPublisher = b.ClaimsPublisher()
	found.topics = b.Topics
	return found, nil
}

// isDerived reports whether a name can be new in any spelling. The names of registers and dead letters are made from
// those of groups and topics that exist.
func isDerived(name []byte) bool { return message.IsRegister(name) || message.HasLetters(string(name)) }

// checkSpelling refuses a new topic whose name isn't composed, or exists in another spelling.
func (r *Replica) checkSpelling(by Publisher, found findings) error {
	for _, name := range found.uncomposed {
		if r.fsm.LastSeqOf(name) == 0 {
			return topic.NotComposed(name)
		}
	}

	if r.fsm.Topics().MayHaveUncomposed() {
		mayKnow := func(twin string) bool { return r.mayKnow(by, twin) }
		for _, name := range found.topics {
			if !r.fsm.Topics().MayMiss(string(name)) || isDerived(name) {
				continue
			}
			if err := r.CheckTwins(string(name), mayKnow); err != nil {
				return err
			}
		}
	}
	return nil
}

// CheckTwins returns an error if a topic has no messages on this node, but another spelling of its name has some. It
// wraps topic.ErrTopic. The error reveals that topic, so only those count that the caller may know. Rights are
// compared byte by byte, so the others can belong to another tenant.
func (r *Replica) CheckTwins(name string, mayKnow func(twin string) bool) error {
	for _, twin := range r.fsm.Topics().Twins(name) {
		if r.fsm.LastSeqOf(twin) != 0 && r.fsm.LastSeqOf(name) == 0 && mayKnow(twin) {
			return topic.HasTwin(name, twin)
		}
	}
	return nil
}

// checkpointsAdvice says how to make room for checkpoints.
const checkpointsAdvice = "Delete the topics of unused checkpoints with chorale delete, " +
	"or raise the setting topic-limit if all nodes have enough memory"

// checkCheckpoints refuses checkpoints for which the cluster has no room.
func (r *Replica) checkCheckpoints(found findings) error {
	keepsSome := len(found.checkpoints) > 0 && r.fsm.View().Features >= raftfsm.Level2
	if keepsSome && !r.fsm.Registers().HasRoomForCheckpoints(found.checkpoints) {
		return fmt.Errorf("the checkpoints of mirrors and imports have used up their part of the cluster's memory. %s",
			checkpointsAdvice)
	}
	return nil
}

// propose gives a batch to Raft if this leader has the capacity for it, and its token is still valid.
func (r *Replica) propose(
	ctx context.Context, by Publisher, batch []byte, found findings, done func([]raftfsm.Outcome, error),
) {
	if limit := int(r.fsm.Settings().PayloadLimit); found.largest.bytes > limit {
		done(nil, fmt.Errorf("%w: %w", ErrInvalid, newPayloadError(found.largest, limit)))
		return
	}
	if err := cmp.Or(r.checkSpelling(by, found), r.checkCheckpoints(found)); err != nil {
		done(nil, fmt.Errorf("%w: %w", ErrInvalid, err))
		return
	}

	// Raft would refuse the batch, too. But full disks also stall merges and memtables, and the client needs the cause.
	if err := r.duties.FullDisks(); err != nil {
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

	// The token is checked last, because it may have been revoked during the wait.
	if err := r.checkPublisher(by); err != nil {
		done(nil, err)
		return
	}
	batch, err := r.withPublisher(by, batch, found)
	if err != nil {
		done(nil, err)
		return
	}
	r.raft.Submit(batch, raftfsm.ForMessages, done)
}

// memtablesFull reports whether this node has more memtables than a leader may have.
func (r *Replica) memtablesFull() bool {
	n := int64(r.history.Memtables())
	return n > maxMemtables || (n > minMemtables && n*r.fsm.Settings().SegmentBytes > r.settings.HeapBytes/memtableShare)
}

// awaitMemory waits while this leader has too many memtables.
func (r *Replica) awaitMemory(ctx context.Context) error {
	for r.memtablesFull() {
		// Check again after taking the channel, or a change in between would be missed.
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
