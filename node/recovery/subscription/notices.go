package subscription

import (
	"context"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

// notices holds what a subscriber is yet to be told about topics that were deleted on request. A notice is due when the
// subscription reaches its first message. See docs/decisions/deletion.md.
type notices struct {
	audience retention.Audience
	seen     uint64 // how many deletions have been considered
	// waiting has the notices that concern the subscriber and aren't due yet. Their filters are narrowed to its own.
	waiting []*retention.Notice
	// overtaken is the result of Overtaken for this number of deletions.
	overtaken    bool
	overtakenFor uint64
}

// noticesOf returns the notices of a new subscription that has read everything up to the seq "after".
func (st *Stream) noticesOf(ctx context.Context, q Request, filters *topic.Filters, after uint64) (notices, error) {
	if q.Deletions > st.state.TrimPoints().Deletions().Count() {
		// Without this, the node could deliver the rest of a topic of which another node has left out a part.
		if err := st.node.Sync(ctx); err != nil {
			return notices{}, err
		}
	}
	d := st.state.TrimPoints().Deletions()
	n := notices{audience: retention.Audience{Filters: filters}, seen: q.Deletions}
	if q.FromOldest || q.Last > 0 { // it asks only for what the cluster keeps
		n.seen = d.Count()
		return n, nil
	}
	if n.seen > d.Count() { // the cluster was restored from a backup
		n.seen = 0
	}
	if d.Before() <= after+1 {
		n.seen = d.Count()
		return n, nil
	}
	for _, notice := range d.Since(0) {
		if notice.Number <= n.seen && notice.BeginsAfter(after) { // it wasn't due before
			n.add(notice, max(notice.First, after+1))
		}
	}
	return n, nil
}

// add queues a notice if it concerns the subscriber.
func (n *notices) add(notice *retention.Notice, first uint64) {
	if filter := n.audience.Concerned(notice); filter != "" {
		n.waiting = append(n.waiting, &retention.Notice{Filter: filter, First: first, Last: notice.Last})
	}
}

// follow queues the notices of new deletions that may have removed a message after the seq "done".
func (n *notices) follow(d *retention.Deletions, done uint64) {
	if d.Count() <= n.seen {
		return
	}
	for _, notice := range d.Since(n.seen) {
		if notice.Last > done {
			n.add(notice, notice.First)
		}
	}
	n.seen, n.waiting = d.Count(), retention.Widen(n.waiting)
}

// noteDeletions records the notices that a read of the seqs (done, to] has made due.
func (s *Subscription) noteDeletions(done, to uint64) {
	done = max(done, s.Latest)
	if s.bounded {
		if to = min(to, s.Until); done >= s.Until {
			return
		}
	}
	s.notices.follow(s.cursor.TrimPoints().Deletions(), done)
	s.notices.waiting = slices.DeleteFunc(s.notices.waiting, func(n *retention.Notice) bool {
		if n.First <= to && n.Last > done {
			s.forgotten = append(s.forgotten, Forgotten{Filter: n.Filter, First: n.First, Last: n.Last})
		}
		return n.First <= to || n.Last <= done
	})
}

// Deletions returns the value of Request.Deletions with which another subscription can continue where Next has ended.
// Pass on the result of Forgotten first.
func (s *Subscription) Deletions() uint64 { return s.notices.seen }

// Overtaken reports whether a deletion could be a gap for a subscription that began at the same position now.
func (s *Subscription) Overtaken() bool {
	n := &s.notices
	if d := s.stream.state.TrimPoints().Deletions(); d.Count() != n.overtakenFor {
		n.overtaken, n.overtakenFor = n.audience.Last(d, s.After) > s.After, d.Count()
	}
	return n.overtaken
}
