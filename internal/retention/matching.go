package retention

import (
	"iter"
	"strings"
)

// This file finds the tombstones of the deletions that concern a topic or a filter. After an erasure, a tombstone is
// masked: its levels are hashes, so the other side must be hashed too.

// Matching ranges over the tombstones for which Tombstone.Overlaps is true. It is much faster for many masked ones.
func Matching(list []*Tombstone, filter string) iter.Seq[*Tombstone] {
	return func(yield func(*Tombstone) bool) {
		var masked string // the filter is hashed at most once
		for _, n := range list {
			spelled := filter
			if n.Masked() {
				if masked == "" {
					masked = mask(filter)
				}
				spelled = masked
			}

			if overlap(n.Filter, spelled) && !yield(n) {
				return
			}
		}
	}
}

// TombstoneIndex finds the tombstones of many topics, without comparing each topic with each tombstone. It has each
// tombstone under one level of its filter, or under "" if all are wildcards.
type TombstoneIndex map[string][]*Tombstone

// IndexTombstones chooses for each tombstone the level that has the fewest so far.
func IndexTombstones(list []*Tombstone) TombstoneIndex {
	x := TombstoneIndex{}
	for _, n := range list {
		key := ""
		for level := range strings.SplitSeq(n.Filter, "/") {
			if !strings.Contains(level, "*") && (key == "" || len(x[level]) <= len(x[key])) {
				key = level
			}
		}
		x[key] = append(x[key], n)
	}
	return x
}

// Any reports whether a wanted tombstone after a seq overlaps a topic.
func (x TombstoneIndex) Any(name string, after uint64, wanted func(*Tombstone) bool) bool {
	// The keys to try are "", each level of the name, and the hash of each level.
	for key := range strings.SplitSeq("/"+name+"/"+mask(name), "/") {
		for n := range Matching(since(x[key], after), name) {
			if wanted(n) {
				return true
			}
		}
	}
	return false
}
