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

// lacks returns the value of notices.needs for a subscriber with these filters.
func (h *Hold) lacks(filters *topic.Filters) func(n *retention.Notice, after uint64) bool {
	others := slices.DeleteFunc(slices.Clone(filters.Canonical()), h.covers)
	beyondHold := func(n *retention.Notice) bool {
		return slices.ContainsFunc(others, func(f string) bool {
			return n.Overlaps(f) && !(n.Exact() && h.covers(topic.Intersect(f, n.Filter)))
		})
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
	return h.Sees.Filters != nil && filter != "" &&
		slices.ContainsFunc(h.Sees.Filters.Canonical(), func(own string) bool { return topic.Covers(own, filter) })
}
