package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/raftfsm"
	"chorale/segments"
)

const (
	// arrivalWait is how long a subscription waits for this node to catch up to the start position. After that, the client
	// tries another node.
	arrivalWait = 2 * time.Second
	// endWait limits how long a subscription waits for the leader to say where the stream ends.
	endWait = 2 * time.Second
	// windowBytesPerProcessor scales segments.Options.WindowBytes, so that readers of all topics can keep each processor busy.
	windowBytesPerProcessor = 64 << 20
	// publishPause is how long after the last message the processors count as idle.
	publishPause = time.Second
)

// SubscribeRequest says which messages a subscriber wants.
type SubscribeRequest struct {
	Filters []string
	After   uint64 // start after this seq
	// FromTime, FromTip and FromOldest override the field After. FromTip starts after the last message that was acknowledged
	// before the call.
	FromTime   int64
	FromTip    bool
	FromOldest bool
	UntilTip   bool              // end with the last message that was acknowledged before the call
	Until      uint64            // if not 0, end with this seq instead
	Cluster    raftfsm.ClusterID // the cluster that assigned the seq in After; zero if unknown
	Epoch      uint64            // the last result of Subscription.Epoch that the subscriber has seen; 0 if unknown
	// FromLatest starts with the last message of each topic. To resume, set After and Latest instead; see api.Opened.
	FromLatest bool
	Latest     uint64
	// Last, if not 0, starts with this many of the newest matching messages.
	Last uint64
	// With Last or FromTime, Subscribe must search for the start position. It first calls AdmitSearch, if that is set. After the
	// search, Subscribe calls done with the number of bytes that it has examined.
	AdmitSearch func() (done func(examined int64), err error)
	// Owner says how the subscription and its search share the node with others.
	Owner segments.Owner
	// AllowStale lets the subscription use the end of this node's stream if the leader doesn't say where the stream ends.
	AllowStale bool
	// TrimVersion is the version of retention.TopicPoints that the subscriber has already seen. A node that hasn't applied
	// that version yet refuses the request.
	TrimVersion uint64
}

// ErrPositionLost means that a subscriber has read messages that the cluster no longer has.
var ErrPositionLost = errors.New("the cluster has lost messages before this position, and has given their seqs to other messages")

// BeyondEndError reports a start position that is after the end of the stream.
type BeyondEndError struct {
	After, End uint64
	latest     bool // if true, the field After holds SubscribeRequest.Latest instead of the start position
}

func (e *BeyondEndError) Error() string {
	if e.latest {
		return fmt.Sprintf("latest_seq %d is beyond the end of the stream: the newest message is %d, so start again with from_latest", e.After, e.End)
	}
	return fmt.Sprintf("message %d is beyond the end of the stream: the newest message is %d, so start at %d or earlier", e.After+1, e.End, e.End+1)
}

// Subscription reads the messages of one subscriber. Only one goroutine may use it.
type Subscription struct {
	// See api.Opened for the meaning of these fields. Until is 0 if the request has no end. The method Next can increase Until.
	After, Until, Oldest, Latest uint64
	Filters                      []string
	// Stale is true if the subscription needed to know where the stream ends, and the leader didn't confirm that position.
	Stale bool

	replica *Replica
	bounded bool // the subscription ends at Until
	filters *topic.Filters
	source  recovery.Source
	cursor  *recovery.Cursor
	atEnd   *topicSnapshot // the topics at seq Until, or nil; see noteDeleted
	emptied ownEmptied
	// The next call of Bounds returns these two fields.
	bounds        []retention.TrimPoint
	boundsVersion uint64
	// The next call of Deleted returns these two fields.
	deleted      []Deleted
	deletedAsOf  uint64
	forgotten    []Forgotten           // what the method Forgotten returns next
	forgottenFor *retention.TrimPoints // the points that noteForgotten has handled
}

// Subscribe starts a subscription on this node. Errors wrap ErrInvalid, ErrUnavailable, ErrOtherCluster or ErrPositionLost, or
// are a *BeyondEndError. A start before the oldest message is not an error: TrimPoints and Deleted say what is missing.
func (r *Replica) Subscribe(ctx context.Context, q SubscribeRequest) (*Subscription, error) {
	filters, err := topic.ParseFilters(q.Filters...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	cluster := r.Cluster()
	if cluster == (raftfsm.ClusterID{}) {
		return nil, fmt.Errorf("%w: %s", ErrUnavailable, r.NotReady())
	}
	if q.Cluster != (raftfsm.ClusterID{}) && q.Cluster != cluster {
		return nil, fmt.Errorf("%w: it is from cluster %x, but this is cluster %x", ErrOtherCluster, q.Cluster, cluster)
	}
	if q.AdmitSearch == nil {
		q.AdmitSearch = func() (func(int64), error) { return func(int64) {}, nil }
	}
	var end uint64
	var stale bool
	if q.FromTip || q.FromLatest || q.UntilTip || q.Last > 0 {
		if end, stale, err = r.endOf(ctx, q); err != nil {
			return nil, err
		}
	}
	oldest := max(r.trimPoints().Oldest(filters.Canonical()), 1)
	after, err := r.startOf(ctx, q, filters, oldest, end)
	if err != nil {
		return nil, err
	}
	latest, lastSeqs, err := r.latestOf(ctx, q, filters, after, end)
	if err != nil {
		return nil, err
	}
	if err := r.checkEpoch(ctx, q.Epoch, max(q.After, q.Latest)); err != nil {
		return nil, err
	}
	if q.TrimVersion > r.fsm.TrimPoints().PerTopic().Version() { // this node hasn't applied deletions that the reader has seen
		return nil, fmt.Errorf("%w: this node is behind: it hasn't applied deletions that the subscription has already seen", ErrUnavailable)
	}
	s := &Subscription{After: after, Oldest: oldest, Latest: latest, Filters: filters.Canonical(), Stale: stale, replica: r, filters: filters}
	if s.bounded = q.UntilTip || q.Until > 0; s.bounded {
		s.Until = max(cmp.Or(q.Until, max(end, latest)), after)
	}
	s.source = r.sourceFor(q.Owner)
	s.cursor = recovery.NewCursor(s.source, filters, after)
	s.cursor.OnlyLatest(latest, lastSeqs)
	return s, nil
}

func (r *Replica) source() recovery.Source {
	return recovery.Source{
		History: r.history, Tip: r.tip, Topics: r.topics, TrimPoints: r.trimPoints, Lifetimes: r.lifetimes,
	}
}

// lifetimes implements recovery.Source.Lifetimes.
func (r *Replica) lifetimes(f *topic.Filters, limit int) (topics []recovery.Lifetime, end uint64, ok bool) {
	found, ok := r.fsm.FindTopics(f, limit)
	topics = make([]recovery.Lifetime, len(found.IDs))
	for i, id := range found.IDs {
		topics[i] = recovery.Lifetime{First: found.View.First(id), Last: found.Last[i]}
	}
	return topics, found.End, ok
}

// sourceFor is like source, for the cursors of one owner.
func (r *Replica) sourceFor(o segments.Owner) recovery.Source {
	s := r.source()
	s.Owner = o
	return s
}

// idleProcessors returns how many processors subscriptions may use to decode blocks in parallel. While messages are being
// published, that is half of them.
func (r *Replica) idleProcessors() int {
	if time.Since(r.LastPublish()) <= publishPause {
		return runtime.GOMAXPROCS(0) / 2
	}
	return runtime.GOMAXPROCS(0)
}

// startOf returns the seq after which the subscription starts.
func (r *Replica) startOf(ctx context.Context, q SubscribeRequest, filters *topic.Filters, oldest, end uint64) (uint64, error) {
	switch {
	case q.Last > 0:
		return r.startOfLast(ctx, q, filters, end)
	case q.FromTip:
		return end, r.awaitSeq(ctx, end)
	case q.FromOldest:
		return oldest - 1, nil
	case q.FromTime > 0:
		done, err := q.AdmitSearch()
		if err != nil {
			return 0, err
		}
		after, examined, err := r.history.SeekTime(q.FromTime)
		done(examined)
		if errors.Is(err, segments.ErrNotHere) {
			return 0, fmt.Errorf("%w: %w", ErrUnavailable, r.files.Explain(err))
		}
		if m := r.history.Manifest(); after < m.Oldest() && q.FromTime <= m.ExpiredTime {
			after = 0 // messages since the requested time are deleted
		}
		return after, err
	}
	return q.After, r.awaitSeq(ctx, q.After)
}

// awaitSeq waits until this node has applied seq. It returns a BeyondEndError if the stream ends before seq. It returns
// ErrUnavailable if the message exists but doesn't reach this node in time.
func (r *Replica) awaitSeq(ctx context.Context, seq uint64) error {
	if seq <= r.End() {
		return nil
	}
	end, err := r.clusterEnd(ctx)
	if err != nil {
		return err
	}
	if seq > end {
		return &BeyondEndError{After: seq, End: end}
	}
	ctx, cancel := context.WithTimeout(ctx, arrivalWait)
	defer cancel()
	if r.tip.Wait(ctx, seq-1) != nil && seq > r.End() {
		return fmt.Errorf("%w: message %d has not arrived on this node, which has messages up to %d", ErrUnavailable, seq, r.End())
	}
	return nil
}

// checkEpoch returns ErrPositionLost if the cluster has lost messages up to seq that the subscriber has read. This node may not
// have reached the subscriber's epoch yet, so it catches up with the leader before it refuses.
func (r *Replica) checkEpoch(ctx context.Context, epoch, seq uint64) error {
	if r.fsm.Epochs().Confirm(epoch, seq) {
		return nil
	}
	if err := r.Sync(ctx); err != nil {
		return err
	}
	if !r.fsm.Epochs().Confirm(epoch, seq) {
		return fmt.Errorf("%w: discard what you have read, and start again from the first message", ErrPositionLost)
	}
	return nil
}

// clusterEnd asks the leader for the end of the stream, which includes every message acknowledged before the call.
func (r *Replica) clusterEnd(ctx context.Context) (end uint64, err error) {
	leader, local := r.raft.AwaitLeader(ctx)
	if leader == "" {
		return 0, errNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, endWait)
	defer cancel()
	if local {
		return r.calls.End(ctx)
	}
	if end, err = r.env.Peers.LeaderEnd(ctx, leader); err != nil {
		return 0, fmt.Errorf("%w: the leader did not say where the stream ends: %w", ErrUnavailable, err)
	}
	return end, nil
}

// Wait blocks until Next has something to return. It lets a subscriber wait without holding a buffer. Messages that don't
// match may not wake it. If such messages have arrived by the time ctx ends, Wait returns nil, so that Next can skip them. If
// none have arrived, it returns ctx.Err().
func (s *Subscription) Wait(ctx context.Context) error {
	if s.ended() {
		return nil
	}
	if err := s.cursor.AwaitMemory(ctx); err != nil {
		return err
	}
	if !s.bounded && s.cursor.Wait(ctx) == nil {
		return nil
	}
	return s.source.Tip.Wait(ctx, s.cursor.Position())
}

func (s *Subscription) ended() bool { return s.bounded && s.cursor.Position() >= s.Until }

// Next appends padded records to dst, like recovery.Cursor.Next. It returns io.EOF once it has reached s.Until. It can also
// fail with the error of ctx, segments.ErrNotHere or segments.ErrCorrupt.
func (s *Subscription) Next(ctx context.Context, dst []byte, limit int) ([]byte, message.Progress, error) {
	if s.ended() {
		return dst, message.Progress{Scanned: s.Position()}, io.EOF
	}
	start, before := len(dst), s.cursor.Position()
	s.cursor.EndAt(s.Until)
	dst, p, err := s.cursor.Next(ctx, dst, limit)
	s.noteDeleted(before, p.Scanned)
	if s.bounded && p.Scanned > s.Until {
		dst, p.Count = cutAfter(dst, start, s.Until)
		p.Scanned = s.Until
	}
	return dst, p, s.replica.files.Explain(err)
}

// cutAfter removes the records with seq > until from dst[start:], and counts the records that remain there.
func cutAfter(dst []byte, start int, until uint64) ([]byte, int) {
	end, count := start, 0
	for r := range message.Records(dst[start:]) {
		if r.Seq() > until {
			break
		}
		end += message.Stride(len(r))
		count++
	}
	return dst[:end], count
}

// Explain runs the callback for each part of the stream that the subscription would read, up to s.Until.
func (s *Subscription) Explain(take func(recovery.Part) error) error {
	return s.source.Explain(s.filters, min(max(s.After, s.Oldest-1), s.Until), s.Until, take)
}

// TrimPoints returns the trim points that are new since its last call. They explain why Next skipped messages.
func (s *Subscription) TrimPoints() []retention.TrimPoint { return s.cursor.NewTrimPoints() }

// Position returns the last seq that the subscription has scanned. A new subscription can resume after that seq.
func (s *Subscription) Position() uint64 {
	if s.bounded {
		return min(s.cursor.Position(), s.Until)
	}
	return s.cursor.Position()
}

// Epoch returns the ID of the epoch that a subscriber must name to resume at a position. See raftfsm.Epoch.
func (s *Subscription) Epoch(position uint64) uint64 {
	return s.replica.fsm.Epochs().Of(max(position, s.Latest))
}

// FindingValues reports whether Next may read far ahead of Position; see recovery.Cursor.FindingValues.
func (s *Subscription) FindingValues() bool { return s.cursor.FindingValues() }

// BytesExamined returns how much the subscription has read so far; see recovery.Cursor.BytesExamined.
func (s *Subscription) BytesExamined() int64 { return s.cursor.BytesExamined() }

// Close releases the subscription's files.
func (s *Subscription) Close() { s.cursor.Close() }
