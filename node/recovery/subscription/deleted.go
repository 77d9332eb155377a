package subscription

import (
	"cmp"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
)

// This file tells a subscriber of expired messages that it can't notice by itself. Normally, the next message of a
// topic points back to the expired one. An emptied topic, whose messages have all expired, has no next message. So
// after each read, noteDeleted lists the emptied topics that ended in the range which the read has passed.
//
// If a topic had the seqs 10 and 20, and its trim point is 50, the read that passes seq 20 reports it with Last = 20.
//
// As in the API, "deleted" here means expired or replaced. A deletion on request becomes an event instead. An exact end
// is one that the subscriber has chosen as a moment, so the subscription can't be extended beyond it.

// Deleted is a topic whose messages have all expired, or whose older messages were replaced under a rule with KeepLast.
// Last is the seq of its last deleted message.
type Deleted struct {
	Topic           uint32
	Last            uint64
	Value, Replaced bool // see api.DeletedTopic
}

// emptiedCache keeps what all subscriptions need to know about expired messages.
type emptiedCache struct {
	trimPoints atomic.Pointer[allTrimPoints]

	mu          sync.Mutex
	snapshot    *topicSnapshot
	snapshotFor *retention.TrimPoints // the trim points at the time of the snapshot
}

// allTrimPoints caches the combined trim points of the subtrees and the whole stream. Its first two fields
// are the cache key.
type allTrimPoints struct {
	subtrees *retention.TrimPoints
	oldest   uint64
	all      *retention.TrimPoints
}

// topicSnapshot is the state of all topics at one seq. It is safe for concurrent use.
type topicSnapshot struct {
	seq   uint64
	stats raftfsm.Stats

	mu         sync.Mutex // held while all topics are searched
	emptied    []Deleted
	emptiedFor *retention.TrimPoints
}

// trimPoints returns this node's current trim points, both for subtrees and for the whole stream.
func (st *Stream) trimPoints() *retention.TrimPoints {
	subtrees := st.state.TrimPoints()
	oldest := st.state.Oldest()
	if p := st.emptied.trimPoints.Load(); p != nil && p.subtrees == subtrees && p.oldest == oldest {
		return p.all
	}

	all := subtrees.WithOldest(oldest)
	st.emptied.trimPoints.Store(&allTrimPoints{subtrees, oldest, all})
	return all
}

// topicsAt returns a snapshot of the topics that was taken after the trim points p took effect. Subscriptions share the
// snapshot until the trim points change.
func (st *Stream) topicsAt(p *retention.TrimPoints) *topicSnapshot {
	cache := &st.emptied
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if cache.snapshot == nil || cache.snapshotFor != p {
		stats, end := st.state.AllTopicStats()
		cache.snapshot = &topicSnapshot{seq: end, stats: stats}
		cache.snapshotFor = p
	}
	return cache.snapshot
}

// DropTopics drops the snapshot of the topics that subscriptions share. Call it when the cluster has forgotten topics,
// because the snapshot would keep their stats in memory.
func (st *Stream) DropTopics() {
	st.emptied.mu.Lock()
	defer st.emptied.mu.Unlock()
	st.emptied.snapshot = nil
}

// emptiedBy returns the topics whose messages are all before their trim point, sorted by Last. It also returns a partly
// deleted topic if a KeepLast rule (p.PerTopic) has trimmed it further than any other rule. It leaves out forgotten
// topics. emptiedBy must check all topics that have a trim point, so it caches the result.
func (t *topicSnapshot) emptiedBy(p *retention.TrimPoints, names *topic.View) []Deleted {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.emptiedFor != p {
		t.emptied = t.emptiedAmong(names.Matching(p.Filters()), p, names)
		t.emptiedFor = p
	}
	return t.emptied
}

// emptiedAmong is like emptiedBy, but checks only the given topics, whose IDs must be ascending.
func (t *topicSnapshot) emptiedAmong(ids iter.Seq[uint32], p *retention.TrimPoints, names *topic.View) []Deleted {
	var list []Deleted
	for id := range ids {
		if id >= t.stats.Len() {
			break
		}
		last := t.stats.At(id).LastSeq
		own := p.PerTopic().Of(id)
		untrimmed := last >= p.ExpiredBefore() && own == 0
		if untrimmed || last < names.First(id) {
			continue
		}

		if shared := max(p.Of(names.Name(id)), names.First(id)); last < max(shared, own) {
			list = append(list, Deleted{Topic: id, Last: last})
		} else if own > shared {
			list = append(list, Deleted{Topic: id, Last: own - 1})
		}
	}

	slices.SortFunc(list, func(a, b Deleted) int { return cmp.Compare(a.Last, b.Last) })
	return list
}

// ownEmptied caches the result of emptiedAmong for the topics of one subscription.
type ownEmptied struct {
	seq     uint64 // of the topicSnapshot
	points  *retention.TrimPoints
	list    []Deleted
	tooMany bool // the subscription has too many topics for a list of its own
}

// emptiedBy returns at least the matching topics of t.emptiedBy. A subscription to a few topics checks only these. The
// others share one list.
func (s *Subscription) emptiedBy(t *topicSnapshot, p *retention.TrimPoints) []Deleted {
	own := &s.emptied
	names := s.source.Topics.View()
	if s.filters.AllOrdinary() {
		return t.emptiedBy(p, names)
	}

	if own.seq != t.seq || own.points != p {
		ids, ok := names.Find(s.filters, fewTopics)
		*own = ownEmptied{seq: t.seq, points: p, list: t.emptiedAmong(slices.Values(ids), p, names), tooMany: !ok}
	}
	if own.tooMany {
		return t.emptiedBy(p, names)
	}
	return own.list
}

// noteDeleted records the matching topics from emptiedBy whose last deleted seq is in (after, to]. No matching
// message was in (after, done]; see recovery.Cursor.Done.
//
// A topic that has only partly expired isn't recorded. Its oldest remaining message points back to a deleted one, which
// tells the client about the deletion. But the subscription could end before that message. So noteDeleted extends the
// subscription: it raises s.Until to the seq of the topicSnapshot. Every partly expired topic has a remaining message
// at or before that seq. The subscription then keeps that snapshot, so s.Until rises only once.
//
// noteDeleted ignores topics whose last seq is at or before s.Latest. There is one exception to raising s.Until only
// once: until the subscription reaches s.Latest, each new trim point can raise it. The reason is that the trim point
// may have deleted a topic's latest value before the client has read it. The client then needs the newer message that
// replaced that value.
func (s *Subscription) noteDeleted(after, done, to uint64) {
	p := s.cursor.TrimPoints()
	if !p.DeletesAfter(after, s.Filters) {
		return
	}
	s.noteBounds(p, after)

	behind := after < s.Live
	if after < s.Latest {
		after = s.Latest
		s.atEnd = nil
	}
	snapshot := s.atEnd
	if snapshot == nil {
		snapshot = s.stream.topicsAt(p)
	}

	if s.bounded && !s.exact && snapshot.seq >= s.Until {
		s.Until = snapshot.seq
		s.atEnd = snapshot
	}
	if behind {
		s.Live = max(s.Live, snapshot.seq)
	}

	s.deletedAsOf = snapshot.seq
	if s.exact && after < s.Until && s.Until < snapshot.seq && !s.straddlesEnd(snapshot, p, after) {
		s.deletedAsOf = s.Until
	}
	if to <= after {
		return
	}

	emptied := s.emptiedBy(snapshot, p)
	sel := s.cursor.Selection()
	i, _ := slices.BinarySearchFunc(emptied, after+1, func(d Deleted, seq uint64) int {
		return cmp.Compare(d.Last, seq)
	})
	for _, d := range emptied[i:] {
		if d.Last > to {
			break
		}
		wasDeleted := d.Last < p.Deletions().Of(d.Topic) // that is no gap, even if a trim point has passed the messages
		if d.Last >= sel.View().First(d.Topic) && sel.Match(d.Topic) && !wasDeleted {
			s.deleted = append(s.deleted, d)
		}
	}

	s.noteForgotten(s.stream.gone(), max(after, done)) // last, so that it covers every topic that was left out above
}

// explainsNothing reports whether a trim point can't have deleted a message that a subscription with an exact end asks
// for. The client could take such a point for a gap.
func (s *Subscription) explainsNothing(p retention.TrimPoint) bool {
	covered, err := topic.ParseFilters(p.Filter)
	if err != nil || p.Filter == retention.WholeStream {
		return false
	}

	stats := s.stream.topicsAt(s.cursor.TrimPoints()).stats
	names := s.source.Topics.View() // after the stats, so that it shows whether they lack a forgotten topic
	for id := range names.Matching(covered) {
		began := names.First(id) < p.Seq && names.First(id) <= s.Until
		if began && id < stats.Len() && stats.At(id).LastSeq > s.After && s.filters.Match(names.Name(id)) {
			return false
		}
	}
	return names == s.Topics() && !s.mayLackForgotten(s.stream.gone(), p)
}

// mayLackForgotten reports whether a forgotten topic under a trim point may have had a message for the subscriber.
func (s *Subscription) mayLackForgotten(gone *retention.Deletions, p retention.TrimPoint) bool {
	if gone.ExpiredEnds().Reach(p.Name()) <= s.After+1 {
		return false
	}
	return slices.ContainsFunc(gone.ExpiredSince(s.After), func(n *retention.Tombstone) bool {
		return n.First <= s.Until && n.Overlaps(p.Filter) && len(s.tombstones.audience.Narrow(n)) > 0
	})
}

// straddling caches a result of straddlesEnd.
type straddling struct {
	snapshot *topicSnapshot
	below    uint64 // the highest trim point of the topics that straddle the end
}

// straddlesEnd reports whether a matching topic may have an expired message between a seq and the subscription's exact
// end, and continues after that end. Only then can a gap remain that the subscription doesn't reveal.
//
// Replaced messages don't count; see noteBounds. Otherwise, one busy topic that keeps only its last messages would put
// every expired subtree in doubt.
func (s *Subscription) straddlesEnd(t *topicSnapshot, p *retention.TrimPoints, after uint64) bool {
	reachesRange := func(point retention.TrimPoint) bool { return point.Seq > after+1 }
	if !slices.ContainsFunc(p.List(), reachesRange) {
		return false // without a pass over the topics, which each page of a backward read would repeat
	}

	if s.straddling.snapshot != t {
		s.straddling = straddling{snapshot: t}
		names := s.source.Topics.View()
		for id := range names.Matching(s.filters) {
			if id >= t.stats.Len() || s.straddling.below > s.Until {
				break
			}
			first := max(names.First(id), p.Deletions().Of(id))
			point := p.Of(names.Name(id))
			if first < point && first <= s.Until && s.Until < t.stats.At(id).LastSeq {
				s.straddling.below = max(s.straddling.below, point)
			}
		}
	}
	return s.straddling.below > after+1
}

// Forgotten is like Deleted, but for topics that the cluster has forgotten, and that therefore no longer have an ID. It
// reports such a topic once Next may have skipped one of the topic's messages.
func (s *Subscription) Forgotten() []Forgotten {
	list := s.forgotten
	s.forgotten = nil
	return list
}

// Topics returns the names for the topic IDs in the results of Next and Deleted. If Topics returns a different View
// than last time, an ID may now belong to a different topic.
func (s *Subscription) Topics() *topic.View { return s.cursor.Selection().View() }

// noteBounds saves the bounds of the KeepLast rules for the next call of s.Bounds. It does so only if they have a new
// version that may have deleted a matching message after the given seq.
//
// A topic's gap is reported at its last replaced message. If that is beyond an exact end, the report never comes, so
// the client takes a bound beyond the end for a possible gap. If no report is missing, the bounds stop at the end.
func (s *Subscription) noteBounds(p *retention.TrimPoints, after uint64) {
	bounds, version := p.PerTopic().Bounds(), p.PerTopic().Version()
	if version <= s.boundsVersion || !bounds.DeletesAfter(after, s.Filters) {
		return
	}

	s.bounds = slices.DeleteFunc(slices.Clone(bounds.List()), func(b retention.TrimPoint) bool { return b.Seq <= after+1 })
	s.boundsVersion = version

	if s.exact && bounds.Highest()-1 > s.Until && !s.replacedBeyondEnd(p) {
		for i, b := range s.bounds {
			s.bounds[i].Seq = min(b.Seq, s.Until+1)
		}
	}
}

// replacedBeyondEnd reports whether a matching topic has replaced messages on both sides of the subscription's end.
func (s *Subscription) replacedBeyondEnd(p *retention.TrimPoints) bool {
	names := s.source.Topics.View()
	for id := range names.Matching(s.filters) {
		first := max(names.First(id), p.Deletions().Of(id))
		if first <= s.Until && p.PerTopic().Of(id) > s.Until+1 {
			return true
		}
	}
	return false
}

// Bounds is like TrimPoints, but for KeepLast rules. It returns one upper bound per rule, and only some of the messages
// before a bound are deleted; see retention.TopicPoints. To resume this subscription, pass the returned version as
// Request.TrimVersion.
func (s *Subscription) Bounds() (bounds []retention.TrimPoint, version uint64) {
	bounds = s.bounds
	s.bounds = nil
	return bounds, s.boundsVersion
}

// Deleted returns the matching topics whose messages have all expired, or were partly replaced under a KeepLast rule.
// It then clears that list. A topic is reported after Next has passed the seq of the topic's last deleted message. The
// list describes the topics as they were at seq asOf. That seq is 0 if no trim point affects the scanned range.
func (s *Subscription) Deleted() (topics []Deleted, asOf uint64) {
	topics = s.deleted
	asOf = s.deletedAsOf
	s.deleted = nil
	s.deletedAsOf = 0
	return topics, asOf
}
