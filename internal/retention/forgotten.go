package retention

import (
	"iter"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// The cluster forgets a topic after all its messages have expired. A subscriber that is behind must still learn that it
// has missed them. So each such topic leaves a tombstone with its name and its range of seqs. This file keeps these
// tombstones. If there are too many, old ones are merged into one with a wider filter.

// ExpiredSince returns the tombstones of the forgotten topics that had messages after a seq, sorted by Seq. They cover
// only messages that have expired. The caller must not change them.
func (d *Deletions) ExpiredSince(seq uint64) []*Tombstone { return since(d.copy().expired, seq) }

// ExpiredWithin ranges over the tombstones of the forgotten topics that a filter covers.
func (d *Deletions) ExpiredWithin(filter string) iter.Seq[*Tombstone] {
	return func(yield func(*Tombstone) bool) {
		for _, n := range d.ExpiredSince(0) {
			if overlap(filter, n.Filter) && topic.Covers(filter, n.Filter) && !yield(n) {
				return
			}
		}
	}
}

// ExpiredEnds is an index of ExpiredSince by name. For each forgotten topic, it has a point above the topic's last seq.
// The result stays the same as long as the tombstones do.
func (d *Deletions) ExpiredEnds() *TrimPoints { return d.copy().ends }

// WithExpired returns a record that also has topics which are being forgotten, because the trim points have passed all
// their messages.
func (d *Deletions) WithExpired(topics []Deleted, points *TrimPoints) *Deletions {
	if len(topics) == 0 {
		return d
	}

	list := slices.Clone(d.copy().expired)
	for _, t := range topics {
		// without the clone, the name would pin a page of the topic table
		list = append(list, &Tombstone{Seq: t.Last, Filter: strings.Clone(t.Name), First: t.First, Last: t.Last})
	}

	// A tombstone that is wider than its trim point would be a gap in subtrees from which nothing has expired.
	// So bounded, which merges old tombstones, may only merge those with the same scope.
	scope := func(n *Tombstone) string { return reservedRoot(n) + "/" + points.widest(n.Filter, n.Last) }
	return d.withExpired(bounded(sorted(list), scope))
}

// WithoutExpired returns a record without the chosen tombstones of expiries. The event of an erasure takes their place.
// An erasure must remove the names of its topics, and these tombstones have them.
func (d *Deletions) WithoutExpired(erased func(*Tombstone) bool) *Deletions {
	if !slices.ContainsFunc(d.copy().expired, erased) {
		return d
	}
	return d.withExpired(slices.DeleteFunc(slices.Clone(d.expired), erased))
}

// withExpired replaces the tombstones of expiries, and rebuilds their index. The index knows only topics and subtrees,
// so a merged filter such as a/*/c is widened to a/**.
func (d *Deletions) withExpired(list []*Tombstone) *Deletions {
	ends := make([]TrimPoint, len(list))
	for i, n := range list {
		ends[i] = TrimPoint{Filter: n.Filter, Seq: n.Last + 1}
		if prefix, _, wild := strings.Cut(n.Filter, "*"); wild {
			ends[i].Filter = prefix + "**"
		}
	}

	next := d.copy()
	next.expired = list
	next.ends = NewTrimPoints(ends)
	return &next
}

// widest returns the root of the largest subtree around a filter whose trim point is above a seq, or else the filter.
func (t *TrimPoints) widest(filter string, seq uint64) string {
	for name := topic.Root(filter); t != nil; name = parent(name) {
		if t.below[name] > seq {
			filter = name
		}
		if name == "" {
			break
		}
	}
	return filter
}
