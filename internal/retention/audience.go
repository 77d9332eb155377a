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

// Deleted returns the filters of the events that the tombstone of a deletion has for the subscriber, in a fixed order.
// Each is covered by one of the subscriber's filters. The event of a topic also stands for its retained message.
func (a *Audience) Deleted(n *Tombstone) []string {
	// A deletion of a/b also removes _retained/a/b. That gets its own event only if the subscriber gets none for a/b.
	events := a.narrow(n.Filter, n.Masked())
	if topic.Reserved(n.Filter) || !a.Filters.Reaches(topic.RetainedRoot) {
		return events
	}

	return append(events, slices.DeleteFunc(a.narrow(topic.Retained(n.Filter), n.Masked()), func(f string) bool {
		original, _ := topic.Original(f)
		_, implied := slices.BinarySearch(events, original)
		return implied
	})...)
}

// Expired is like Deleted, for the tombstone of an expiry.
func (a *Audience) Expired(n *Tombstone) []string { return a.narrow(n.Filter, false) }

// narrow returns the distinct intersections of a filter with those of the subscriber, sorted. For a masked filter, it
// returns the subscriber's filters that overlap it.
func (a *Audience) narrow(filter string, masked bool) (out []string) {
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
