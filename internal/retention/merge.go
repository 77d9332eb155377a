package retention

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// Each deletion and each forgotten topic leaves a tombstone in the replicated state, which must not grow forever. So
// old tombstones are merged: jobs/1 with the seqs 10 to 20 and jobs/2 with 30 to 40 become jobs/* with 10 to 40. That
// can cause a false alarm for a subscriber of jobs/3, but never hides a removal. Awaited tombstones, whose exact event
// a reader may still need, aren't merged.

const (
	// MaxTombstones limits the tombstones of deletions that aren't awaited, and those of expiries.
	MaxTombstones = 5000
	// A longer list keeps its newestTombstones, and reduces the others to olderTombstones. So merges are rare.
	newestTombstones, olderTombstones = 1000, 3000
)

// bounded returns a sorted list itself if it is within MaxTombstones. Otherwise it returns a shorter one, in which
// wider tombstones stand for several of the given ones. It merges only tombstones with the same scope, so each scope
// can add one tombstone to the limit. The result depends only on the arguments.
func bounded(list []*Tombstone, scope func(*Tombstone) string) []*Tombstone {
	if len(list) <= MaxTombstones {
		return list
	}

	settled := slices.DeleteFunc(slices.Clone(list), func(n *Tombstone) bool { return n.Awaited })
	if len(settled) <= MaxTombstones {
		return list
	}

	older, newest := settled[:len(settled)-newestTombstones], settled[len(settled)-newestTombstones:]
	awaited := slices.DeleteFunc(slices.Clone(list), func(n *Tombstone) bool { return !n.Awaited })
	return sorted(slices.Concat(share(groupBy(older, scope), 0, olderTombstones), newest, awaited))
}

func sorted(list []*Tombstone) []*Tombstone {
	slices.SortStableFunc(list, func(a, b *Tombstone) int { return cmp.Compare(a.Seq, b.Seq) })
	return list
}

// reservedRoot is a scope for bounded. No filter can stand for both a reserved name and one with another first level.
func reservedRoot(n *Tombstone) string {
	if topic.Reserved(n.Filter) {
		return topic.Head(n.Filter, 1)
	}
	return ""
}

func groupBy(list []*Tombstone, key func(*Tombstone) string) map[string][]*Tombstone {
	groups := map[string][]*Tombstone{}
	for _, n := range list {
		k := key(n)
		groups[k] = append(groups[k], n)
	}
	return groups
}

// share divides a limit equally among groups, which pass on what they don't need. So a tenant that removes many topics
// doesn't make the tombstones of other tenants less exact. The filters of a group agree in the given number of levels.
func share(groups map[string][]*Tombstone, levels, limit int) (out []*Tombstone) {
	smallestFirst := slices.SortedFunc(maps.Keys(groups), func(a, b string) int {
		return cmp.Or(cmp.Compare(len(groups[a]), len(groups[b])), strings.Compare(a, b))
	})
	for i, name := range smallestFirst {
		out = append(out, widen(groups[name], levels, max((limit-len(out))/(len(groups)-i), 1))...)
	}
	return out
}

// widen reduces the sorted tombstones of one subtree to a limit. If its children can't share the limit, it merges the
// oldest tombstones, because the fewest subscribers are that far behind.
func widen(list []*Tombstone, levels, limit int) []*Tombstone {
	if len(list) <= limit {
		return list
	}

	children := groupBy(list, func(n *Tombstone) string { return topic.Head(n.Filter, levels+1) })
	if len(children) <= limit && levels <= topic.MaxLevels {
		return share(children, levels+1, limit)
	}

	oldest, rest := list[:len(list)-limit+1], list[len(list)-limit+1:]
	all := &Tombstone{Filter: oldest[0].Filter, Merged: true}
	for _, n := range oldest {
		all.Seq = n.Seq
		all.Time = n.Time
		all.Filter = Enclose(all.Filter, n.Filter)
		all.Erasure = max(all.Erasure, n.Erasure)
		all.Include(n.First, n.Last)
	}
	return append([]*Tombstone{all}, rest...)
}

// Include adds a range of messages to a tombstone that is being built. It ignores an empty range.
func (n *Tombstone) Include(first, last uint64) {
	if last >= max(first, 1) {
		n.First = min(cmp.Or(n.First, first), first)
		n.Last = max(n.Last, last)
	}
}

// Enclose returns a filter that matches all that two filters match. If one is reserved, both must have the same first
// level.
func Enclose(f, g string) string {
	if topic.Covers(f, g) {
		return f
	}

	a, b := strings.Split(f, "/"), strings.Split(g, "/")
	for i := range max(len(a), len(b)) {
		switch ends := i == len(a) || i == len(b) || a[i] == "**" || b[i] == "**"; {
		case ends && i == 1 && a[0] == "*":
			return "**" // the canonical form of */**
		case ends:
			return strings.Join(append(a[:i], "**"), "/")
		case a[i] != b[i]:
			a[i] = "*"
		}
	}
	return strings.Join(a, "/")
}
