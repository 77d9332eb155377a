package subscription

import (
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

// Hold lets the subscription of a service read the messages that deletions hold; see api.SubscribeRequest.Hold.
type Hold struct {
	// The subscriber needs the messages of all deletions after this seq.
	Needs uint64
	// Sees says which of them it may read.
	Sees recovery.Held
	// Exact returns a seq after which all deletions within Sees.Filters still have their exact notices.
	Exact func() uint64
}

// lacks returns the value of notices.needs for a subscriber. Its work counts in the steps of that audience.
func (h *Hold) lacks(reader *retention.Audience) func(n *retention.Notice, after uint64) bool {
	var others retention.Audience // the subscriber's filters that the hold doesn't cover
	if list := slices.DeleteFunc(slices.Clone(reader.Filters.Canonical()), h.covers); len(list) > 0 {
		others.Filters, _ = topic.ParseFilters(list...) // they are a part of a valid set
	}
	beyondHold := func(n *retention.Notice) bool {
		if others.Filters == nil {
			return false
		}
		others.Steps = 0
		events := others.Deleted(n)
		reader.Steps += others.Steps
		return slices.ContainsFunc(events, func(filter string) bool { return !n.Exact() || !h.covers(filter) })
	}
	return func(n *retention.Notice, after uint64) bool {
		switch {
		case n.Seq <= h.Needs:
			return false
		case beyondHold(n):
			return true
		case n.Exact():
			return !n.Held || n.Seq <= h.Sees.After
		}
		// Otherwise the merged deletions of neighbouring topics would stop a service that has missed nothing.
		return max(after, h.Needs) < h.Exact()
	}
}

func (h *Hold) covers(filter string) bool {
	return h.Sees.Filters != nil &&
		slices.ContainsFunc(h.Sees.Filters.Canonical(), func(own string) bool { return topic.Covers(own, filter) })
}

// noteHeldExpired records a gap for each topic whose held messages after a seq may have expired, if its name was used
// again. Nothing else reveals these: the topic's stats describe the new messages, and the first of them points to none.
func (s *Subscription) noteHeldExpired(p *retention.TrimPoints, t *topicSnapshot, after uint64) {
	held, names, reader := s.source.Held, s.source.Topics.View(), s.notices.audience
	if held.Filters == nil || s.notices.heldFor == p {
		return
	}
	s.notices.heldFor = p
	reported := map[uint32]bool{}
	for _, n := range slices.Backward(p.Deletions().Since(max(after, held.After))) {
		if !n.Held || n.Last <= after || n.First >= p.ExpiredBefore() {
			continue
		}
		deleted, err := topic.ParseFilters(reader.Deleted(n)...)
		if err != nil { // the deletion doesn't concern the subscriber
			continue
		}
		for id := range names.Matching(deleted) {
			reader.Steps++
			if id >= t.stats.Len() || reported[id] || !p.Deletions().Holds(id) || t.stats.At(id).LastSeq < n.Seq {
				continue
			}
			name := names.Name(id)
			if end := min(p.Of(name), n.Last+1); end > max(after+1, n.First, names.First(id)) {
				s.addForgotten([]string{name}, 0, end-1)
				reported[id] = true
			}
		}
	}
}
