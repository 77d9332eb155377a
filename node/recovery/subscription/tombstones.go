package subscription

import (
	"context"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

// This file tells a subscriber of topics that no longer exist. The cluster keeps only tombstones of them: a filter and
// a range of seqs. A merged tombstone stands for several, under a wider filter. There are two kinds:
//
//   - Topics that were deleted on request become events (noteEvents). They are a gap only with StopAtDeleted
//     (noteNeeded).
//   - Topics that expired and were then forgotten are a gap if the subscriber may have missed one of their messages
//     (noteForgotten).
//
// See internal/retention/DESIGN.md.

// One call of Next stops at the deletion with which it reaches one of these limits. Steps measure the work of comparing
// tombstones with the subscription's filters.
const eventsPerRead, stepsPerRead = 256, 100_000

// Deletion is an event for a subscriber. Filter is the part of the tombstone's filter that concerns it.
type Deletion struct {
	Tombstone *retention.Tombstone
	Filter    string
}

// Forgotten describes all forgotten topics that match a filter. The cluster forgets a topic, and frees its ID, after
// all of the topic's messages have expired. None of these topics had a message with a seq higher than Last.
//
// If First isn't 0, the topics were deleted on request instead, and their messages began at that seq.
type Forgotten struct {
	Filter      string
	First, Last uint64
}

// tombstones tracks which of the cluster's tombstones a subscription has reported.
type tombstones struct {
	audience *retention.Audience // narrows a tombstone to the subscription's filters

	// With stopAtDeleted, the subscriber can't do without the messages of the deletions after historyEnd. The map has
	// those that noteNeeded has handled.
	stopAtDeleted bool
	historyEnd    uint64
	needed        map[*retention.Tombstone]bool

	// expired has the tombstones that noteForgotten has handled, and expiredFor identifies their version.
	expired    []*retention.Tombstone
	expiredFor *retention.TrimPoints
}

// tombstonesOf returns the tombstones of a new subscription.
func (st *Stream) tombstonesOf(ctx context.Context, q Request, filters *topic.Filters) (tombstones, error) {
	if q.LastDeletion > st.gone().Last() {
		// Without this, the node could deliver the rest of a topic of which another node has left out a part.
		if err := st.node.Sync(ctx); err != nil {
			return tombstones{}, err
		}
	}

	n := tombstones{
		audience: &retention.Audience{Filters: filters}, stopAtDeleted: q.StopAtDeleted, historyEnd: q.HistoryEnd,
	}
	if q.FromOldest || q.Last > 0 { // it asks only for what the cluster keeps
		n.historyEnd = st.gone().Last()
	}
	return n, nil
}

// gone returns the cluster's tombstones. They include all deletions up to the position of any cursor.
func (st *Stream) gone() *retention.Deletions { return st.state.TrimPoints().Deletions() }

// noteEvents records the events in (after, to]. It returns the seq that it has reached, which is lower than "to" if
// there are too many. The latest values already reflect the deletions before them, so only a diff gets those.
// A diff is a read of the values that have changed between two moments.
func (s *Subscription) noteEvents(after, to uint64) uint64 {
	if !s.diff {
		after = max(after, s.Latest)
	}

	audience := s.tombstones.audience
	maxEvents, maxSteps := len(s.events)+eventsPerRead, audience.Steps+stepsPerRead
	for _, n := range s.stream.gone().Since(after) {
		if n.Seq > to {
			break
		}
		if n.Seq > after && (len(s.events) >= maxEvents || audience.Steps >= maxSteps) {
			return after
		}

		for _, filter := range audience.Narrow(n) {
			s.events = append(s.events, Deletion{Tombstone: n, Filter: filter})
		}
		after = n.Seq
	}
	return to
}

// Deletions returns the events that Next has passed since the last call, in order.
func (s *Subscription) Deletions() []Deletion {
	events := s.events
	s.events = nil
	return events
}

// LastDeletion returns the value of Request.LastDeletion with which another subscription can continue where Next has
// ended, or before.
func (s *Subscription) LastDeletion() uint64 { return s.stream.gone().Last() }

// noteNeeded records a gap for each deletion after the seq "since" that may have removed a message in (after, to], if
// the subscriber can't do without that message.
func (s *Subscription) noteNeeded(since, after, to uint64) {
	if s.bounded {
		to = min(to, s.Until)
	}
	if !s.tombstones.stopAtDeleted || to <= after {
		return
	}

	needed := map[*retention.Tombstone]bool{}
	for _, n := range s.stream.gone().Since(since) {
		if n.First > to || n.Last <= after || n.Seq <= s.tombstones.historyEnd {
			continue
		}
		needed[n] = true
		if !s.tombstones.needed[n] {
			s.addForgotten(s.tombstones.audience.Narrow(n), n.First, n.Last)
		}
	}
	s.tombstones.needed = needed
}

// noteForgotten records the forgotten topics that may have had matching messages after the given seq. It records a
// topic a second time only if its tombstone was merged.
func (s *Subscription) noteForgotten(gone *retention.Deletions, after uint64) {
	if gone.ExpiredEnds() == s.tombstones.expiredFor {
		return
	}

	list := gone.ExpiredSince(after)
	handled := s.tombstones.expired
	budget := stepsPerRead
	for _, n := range list {
		for len(handled) > 0 && handled[0].Seq < n.Seq {
			handled = handled[1:]
		}
		alreadyHandled := len(handled) > 0 && *handled[0] == *n
		beginsAfterEnd := s.exact && n.First > s.Until
		if alreadyHandled || beginsAfterEnd {
			continue
		}

		filters := s.tombstones.audience.Narrow(n)
		if n.Merged {
			filters = slices.DeleteFunc(filters, func(f string) bool { return s.outlives(f, max(after+1, n.First), n.Last) })
		}
		if len(filters) > 0 && s.onlyValues() && !n.Merged && s.superseded(n, gone, &budget) {
			continue
		}
		s.addForgotten(filters, 0, n.Last)
	}

	s.tombstones.expired = list
	s.tombstones.expiredFor = gone.ExpiredEnds()
}

// superseded reports whether the state at the subscription's end doesn't need the last value of a forgotten topic,
// because the name was used again by then, or was deleted. Each deletion that it looks at uses up some of the budget.
func (s *Subscription) superseded(n *retention.Tombstone, gone *retention.Deletions, budget *int) bool {
	names := s.source.Topics.View()
	if id, exists := names.Lookup(n.Filter); exists && n.Last < names.First(id) && names.First(id) <= s.Until {
		return true
	}

	later := gone.Since(n.Last)
	*budget -= len(later)
	return *budget >= 0 && !s.tombstones.stopAtDeleted &&
		slices.ContainsFunc(later, func(d *retention.Tombstone) bool { return !d.Merged && d.Overlaps(n.Filter) })
}

// outlives reports whether a filter is one topic that has existed from the seq "first" until after "last". So it wasn't
// forgotten in between.
func (s *Subscription) outlives(filter string, first, last uint64) bool {
	names := s.source.Topics.View()
	id, exists := names.Lookup(filter)
	return exists && names.First(id) <= first && s.stream.state.LastSeqOf(filter) > last
}

// maxReports is the number of gaps in one read after which addForgotten saves memory.
const maxReports = 20_000

// addForgotten records the gaps of one tombstone. A client with many filters could make the node build millions of
// them. So after maxReports, one wider gap stands for neighbouring filters.
func (s *Subscription) addForgotten(filters []string, first, last uint64) {
	for i, filter := range filters {
		if n := len(s.forgotten); n >= maxReports && i > 0 && topic.Reserved(filter) == topic.Reserved(filters[i-1]) {
			s.forgotten[n-1].Filter = retention.Enclose(s.forgotten[n-1].Filter, filter)
		} else {
			s.forgotten = append(s.forgotten, Forgotten{Filter: filter, First: first, Last: last})
		}
	}
}
