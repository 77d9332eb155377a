// Package subscription turns a subscriber's request into a cursor. It finds the start and the end, refuses positions
// that the cluster can't honor, and tells the subscriber what was deleted. Package recovery reads the messages.
package subscription

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/node/status"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/segments"
)

// Node is what a Stream needs from its node. Its methods may wait for other nodes, but only for a limited time.
type Node interface {
	// ClusterEnd returns the end of the stream, which includes every message acknowledged before the call.
	ClusterEnd(ctx context.Context) (uint64, error)
	// AwaitSeq waits until the node has applied seq. It returns a *BeyondEndError if the stream ends before seq.
	AwaitSeq(ctx context.Context, seq uint64) error
	// Sync waits until the node has applied all messages and commands that any node had applied before the call.
	Sync(ctx context.Context) error
	// CloseTime is like Sync, but the node then also has all messages that will ever have a time before t, in ns.
	CloseTime(ctx context.Context, t int64) error
	// ClusterReadiness says whether the node is an up-to-date member of its cluster.
	ClusterReadiness() status.Readiness
}

// Stream is the stream as one node has it. It opens subscriptions, and holds what they share. It is safe for concurrent
// use.
type Stream struct {
	node          Node
	state         *raftfsm.FSM
	source        recovery.Source
	now           func() raftfsm.Clock // of the cluster
	reportMissing func(error) error
	emptied       emptiedCache
	sharedScans   *recovery.SharedScans
}

// NewStream returns the stream of a node. It reads from source, and takes the trim points and lifetimes from state.
// Each error of a read passes through reportMissing, which tells repair of a file that this node lacks.
func NewStream(
	node Node, state *raftfsm.FSM, source recovery.Source, sharedScans *recovery.SharedScans, now func() raftfsm.Clock,
	reportMissing func(error) error,
) *Stream {
	st := &Stream{
		node: node, state: state, source: source, sharedScans: sharedScans, now: now, reportMissing: reportMissing,
	}
	st.source.TrimPoints = st.trimPoints
	st.source.Lifetimes = st.lifetimes
	return st
}

// Source returns the source for cursors that leave out deleted messages.
func (st *Stream) Source() recovery.Source { return st.source }

// sourceFor is like Source, for the cursors of one owner.
func (st *Stream) sourceFor(o segments.Owner) recovery.Source {
	s := st.source
	s.Owner = o
	return s
}

// silentSourceFor is like sourceFor, for a read whose client hears nothing until it has ended. If the object store is
// slow, the client is told at the deadline to try again, before it would take the node for dead.
func (st *Stream) silentSourceFor(o segments.Owner, storeDeadline time.Time) recovery.Source {
	o.TakesBlocks = nil // nothing that it reads goes to a client
	s := st.sourceFor(o)
	s.StoreDeadline = storeDeadline
	return s
}

// lifetimes implements recovery.Source.Lifetimes.
func (st *Stream) lifetimes(f *topic.Filters, limit int) (topics []recovery.Lifetime, end uint64, ok bool) {
	found, ok := st.state.FindTopics(f, limit)
	topics = make([]recovery.Lifetime, len(found.IDs))
	for i, id := range found.IDs {
		topics[i] = recovery.Lifetime{First: found.View.First(id), Last: found.Last[i]}
	}
	return topics, found.End, ok
}

// Subscribe starts a subscription on this node. Errors wrap failure.ErrInvalid, failure.ErrUnavailable, ErrOtherCluster
// or ErrPositionLost, or are a *BeyondEndError or an *ExpiredError. A start before the oldest message is not an error:
// TrimPoints and Deleted say what is missing.
func (st *Stream) Subscribe(ctx context.Context, q Request) (*Subscription, error) {
	filters, err := topic.ParseFilters(q.Filters...)
	if err = cmp.Or(err, q.Slot.Check()); err != nil {
		return nil, fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}
	filters = filters.InSlot(q.Slot)
	if err := st.checkCluster(q.Cluster); err != nil {
		return nil, err
	}
	if err := q.checkOrder(); err != nil {
		return nil, err
	}
	if q.BeginLookup == nil {
		q.BeginLookup = func() (func(int64), error) { return func(int64) {}, nil }
	}

	end, stale, err := st.endOf(ctx, q)
	if err != nil {
		return nil, err
	}
	q, since, err := st.resolveMoments(ctx, q, end)
	if err != nil {
		return nil, err
	}
	if err := st.checkSeqs(q.After, q.Latest, q.Until, since); err != nil {
		return nil, err
	}
	if err := st.refuseTimeAsSeq(ctx, q.Until, q.Now); err != nil {
		return nil, err
	}

	oldest := max(st.trimPoints().Oldest(filters.Canonical()), 1)
	if err := st.checkKept(q, filters.Canonical()); err != nil {
		return nil, err
	}
	if err := st.checkSameDate(ctx, q, end); err != nil {
		return nil, err
	}

	after, err := st.startOf(ctx, q, filters, oldest, end)
	if err != nil {
		return nil, err
	}
	// A topic that has expired as a whole must read like one that never existed. So its new reader gets no gap.
	if after+1 < oldest && q.isNewReader() && st.missesNothing(filters, after, oldest) {
		after = oldest - 1
	}
	latest, lastSeqs, err := st.latestOf(ctx, q, filters, after, end)
	if err != nil {
		return nil, err
	}

	// A subscriber that resumes may have seen more than this node has, or another history.
	if err := st.checkEpoch(ctx, q.Epoch, max(q.After, q.Latest)); err != nil {
		return nil, err
	}
	if q.TrimVersion > st.state.TrimPoints().PerTopic().Version() {
		// This node hasn't applied deletions that the reader has seen.
		return nil, fmt.Errorf("%w: this node is behind: "+
			"it hasn't applied deletions that the subscription has already seen", failure.ErrUnavailable)
	}
	tombstones, err := st.tombstonesOf(ctx, q, filters)
	if err != nil {
		return nil, err
	}

	s := &Subscription{
		After:      after,
		Oldest:     oldest,
		Latest:     latest,
		Filters:    filters.Canonical(),
		Stale:      stale,
		stream:     st,
		filters:    filters,
		bounded:    q.UntilTip || q.Until > 0,
		tombstones: tombstones,
		position:   after,
	}
	if s.bounded {
		s.Until = max(cmp.Or(q.Until, max(end, latest)), after)
	}
	if q.End != nil {
		s.Until = max(q.Until, after)
		s.bounded = true
		s.exact = true
		s.Since = since
		s.diff = q.Since != nil
	}
	if q.FindLive {
		s.Live = end
	}
	if q.AllTrimPoints {
		if err := st.node.Sync(ctx); err != nil {
			return nil, err
		}
		s.AllTrimPoints = st.trimPoints().List()
	}

	s.source = st.sourceFor(q.Owner)
	s.cursor = recovery.NewCursor(s.source, filters, after)
	s.cursor.Share(st.sharedScans, q.Sharing)
	s.cursor.OnlyLatest(latest, lastSeqs)
	if s.onlyValues() {
		s.cursor.ReportLostValues()
	}
	return s, nil
}

// CheckPosition returns the error with which Subscribe would refuse to resume after a seq.
func (st *Stream) CheckPosition(ctx context.Context, cluster raftfsm.ClusterID, epoch, seq uint64) error {
	if err := st.checkCluster(cluster); err != nil {
		return err
	}
	if err := st.node.AwaitSeq(ctx, seq); err != nil {
		return err
	}
	if err := st.checkSeqs(seq); err != nil {
		return err
	}
	return st.checkEpoch(ctx, epoch, seq)
}

// checkSeqs returns ErrPositionLost if a seq lies within a jump. The caller must have it from an earlier cluster, whose
// last messages this one lacks.
func (st *Stream) checkSeqs(seqs ...uint64) error {
	for _, seq := range seqs {
		if j, lost := st.state.Jumps().Around(seq); lost {
			return fmt.Errorf("%w: it was restored or recovered up to seq %d, so it lacks seq %d: "+
				"check any results that you have derived from the lost messages, and continue after seq %d",
				ErrPositionLost, j.After, seq, j.After)
		}
	}
	return nil
}

// checkCluster returns an error unless this node is in the wanted cluster. The zero ID stands for any cluster.
func (st *Stream) checkCluster(wanted raftfsm.ClusterID) error {
	cluster := st.state.Cluster()
	if cluster == (raftfsm.ClusterID{}) {
		return fmt.Errorf("%w: %s", failure.ErrUnavailable, st.node.ClusterReadiness().Text)
	}
	if wanted != (raftfsm.ClusterID{}) && wanted != cluster {
		return fmt.Errorf("%w: it is from cluster %x, but this is cluster %x", ErrOtherCluster, wanted, cluster)
	}
	return nil
}

// endOf returns the end of the stream for a request, or 0 if the request doesn't depend on it. Only the leader knows
// the end. Afterwards, all times in the request are closed, except for a start in the future. So the seqs that they
// stand for are final.
//
// A read of the newest messages first catches up with the leader, so that it gets none that retention has removed.
// Other reads only ask for the end: a node that lags can deliver their older messages in the meantime.
func (st *Stream) endOf(ctx context.Context, q Request) (end uint64, stale bool, err error) {
	now := st.now()
	t, err := q.timeToClose(now.Time)
	if err != nil {
		return 0, false, err
	}

	readsNewest := q.FromLatest || q.Last > 0 || q.FromTime > now.Time
	needsEnd := readsNewest || q.FromTip || q.UntilTip || q.FindLive || q.End.needsEnd() || q.Since.needsEnd()
	switch isOpen := t > 0 && !st.state.IsClosed(t, now); {
	case isOpen && q.AllowStale:
		stale = !st.node.ClusterReadiness().Ready() || st.node.CloseTime(ctx, t) != nil
	case isOpen:
		err = st.node.CloseTime(ctx, t)
	case !needsEnd:
		return 0, false, nil
	case readsNewest || q.AllowStale:
		stale, err = st.Sync(ctx, q.AllowStale)
	default:
		end, err = st.node.ClusterEnd(ctx)
		return end, false, err
	}
	return st.state.End(), stale, err
}

// startOf returns the seq after which the subscription starts.
func (st *Stream) startOf(ctx context.Context, q Request, filters *topic.Filters, oldest, end uint64) (uint64, error) {
	switch {
	case q.Last > 0:
		return st.startOfLast(ctx, q, filters, end)
	case q.FromTip:
		return end, st.node.AwaitSeq(ctx, end)
	case q.FromOldest:
		return oldest - 1, nil
	case q.FromTime > 0:
		done, err := q.BeginLookup()
		if err != nil {
			return 0, err
		}
		after, _, examined, err := st.seekTime(q.FromTime)
		done(examined)
		if errors.Is(err, segments.ErrNotHere) {
			return 0, fmt.Errorf("%w: %w", failure.ErrUnavailable, st.reportMissing(err))
		}

		if m := st.source.History.Manifest(); after < m.Oldest() && q.FromTime <= m.ExpiredTime {
			// Messages since the requested time are deleted. If their ages deny that, a clock was set back.
			// Start before the expired messages, so that the subscriber gets a gap.
			after = st.storedBefore(q.FromTime)
			if after+1 >= m.Oldest() {
				after = 0
			}
		}
		return after, err
	}
	return q.After, st.node.AwaitSeq(ctx, q.After)
}

// checkEpoch returns ErrPositionLost if the cluster has lost messages up to seq that the subscriber has read. This node
// may not have reached the subscriber's epoch yet, so it catches up with the leader before it refuses.
func (st *Stream) checkEpoch(ctx context.Context, epoch, seq uint64) error {
	if st.state.Epochs().Confirm(epoch, seq) {
		return nil
	}
	if err := st.node.Sync(ctx); err != nil {
		return err
	}
	if !st.state.Epochs().Confirm(epoch, seq) {
		return fmt.Errorf("%w, and has given their seqs to other messages: "+
			"discard what you have read, and start again from the first message", ErrPositionLost)
	}
	return nil
}
