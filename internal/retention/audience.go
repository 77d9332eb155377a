package retention

import (
	"slices"

	"chorale/internal/topic"
)

// Audience decides which tombstones (records of deleted or forgotten topics) concern a subscriber, and narrows them to
// its filters. If users/** is deleted, a subscriber of */7/mail gets an event for users/7/mail.
//
// A masked tombstone has hashes instead of names, because of an erasure. It can only be compared with filters that are
// hashed in the same way.
//
// An Audience is not safe for concurrent use.
type Audience struct {
	Filters *topic.Filters
	// Steps counts the comparisons of filters so far, so that callers can limit their work.
	Steps int64

	masked []string // the result of mask for each filter; filled on demand
}

// Narrow returns the filters of the events that a tombstone has for the subscriber, sorted and distinct. They are the
// intersections of its filter with those of the subscriber. For a masked tombstone, they are the subscriber's filters
// that overlap it.
func (a *Audience) Narrow(n *Tombstone) (out []string) {
	filter, masked := n.Filter, n.Masked()
	a.Steps++
	own := a.Filters.Canonical()
	// The root is the part before the first wildcard. If that is the whole filter, it names a single topic.
	switch root := topic.Root(filter); {
	case masked:
		for _, f := range own[len(a.masked):] {
			a.masked = append(a.masked, mask(f))
		}
	case root == filter && a.Filters.Match(filter):
		return []string{filter}
	case root == filter || !a.Filters.Reaches(root):
		return nil
	}

	a.Steps += int64(len(own))
	for i, f := range own {
		switch {
		case masked && overlap(a.masked[i], filter):
			out = append(out, f)
		case !masked && overlap(f, filter):
			out = append(out, topic.Intersect(f, filter))
		}
	}

	slices.Sort(out)
	return slices.DeleteFunc(slices.Compact(out), func(f string) bool { return !a.Filters.Slot().MayHave(f) })
}
