package topic

import (
	"iter"
	"math"
	"strings"
)

// This file lists and counts the topics of a subtree. The table has its ids in several lists. In a sorted list, the
// subtree is one range. An unsorted list needs a check of each name. An outdated list, which was made before some
// topics were forgotten, needs a check that each id still means the same topic.

// Root returns the levels of a filter before its first wildcard, or "" if it begins with one. All topics that the
// filter matches are Within its root.
func Root(filter string) string {
	root, _, _ := strings.Cut(filter, star)
	return strings.TrimSuffix(root, "/")
}

// Within reports whether a name is the given root or lies below it. The root "" stands for all topics.
func Within(name, root string) bool {
	return root == "" || (strings.HasPrefix(name, root) && (len(name) == len(root) || name[len(root)] == '/'))
}

// Subtree returns the ids of the topics that are Within a root, in any order, in the memory of buf. ok is false if and
// only if there are more than limit. So unlike with Find, only the cost depends on how far the table is sorted.
// The state machine needs that: each node sorts at its own pace, but all must get the same result.
func (v *View) Subtree(buf []uint32, root string, limit int) (ids []uint32, ok bool) {
	d := &v.topics
	s := search{left: math.MaxInt}

	ids = buf[:0]
	for l := range s.around(d, root) {
		if l.sorted && !l.outdatedIn(d) {
			if len(ids)+len(l.ids) > limit {
				return ids[:0], false
			}
			ids = append(ids, l.ids...)
			continue
		}

		for i := 0; i < len(l.ids) && len(ids) <= limit; i++ {
			if id := l.ids[i]; l.validIn(d, id) && (l.sorted || Within(d.name(id), root)) {
				ids = append(ids, id)
			}
		}
	}
	return ids, len(ids) <= limit
}

// CountWithin returns the number of topics that are Within a root. After Table.Sort, that takes a few binary searches.
func (v *View) CountWithin(root string) (count int) {
	d := &v.topics
	s := search{left: math.MaxInt}

	for l := range s.around(d, root) {
		if l.sorted && !l.outdatedIn(d) {
			count += len(l.ids)
			continue
		}

		valid := l.validator(d, len(l.ids), func() {})
		for _, id := range l.ids {
			if valid(id) && (l.sorted || Within(d.name(id), root)) {
				count++
			}
		}
	}
	return count
}

// around ranges over the lists of a dictionary and its tail. It narrows the sorted lists to the ids Within a root.
func (s *search) around(d *dictionary, root string) iter.Seq[idList] {
	return func(yield func(idList) bool) {
		lists, tail := d.order.load()
		for _, l := range lists {
			part := *l
			if l.sorted && root != "" {
				s.names = l.names
				part.ids = s.subtree(l.ids, 0, root)
			}
			if !yield(part) {
				return
			}
		}
		yield(idList{ids: tail, names: d})
	}
}
