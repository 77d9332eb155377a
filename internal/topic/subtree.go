package topic

import (
	"math"
	"strings"
)

// Root returns the levels of a filter before its first wildcard, or "" if it begins with one. All topics that the
// filter matches are Within its root.
func Root(filter string) string {
	root, _, _ := strings.Cut(filter, star)
	return strings.TrimSuffix(root, "/")
}

// Within reports whether a name is the given root or lies below it. The root "" stands for all topics.
func Within(name, root string) bool {
	return root == "" || strings.HasPrefix(name, root) && (len(name) == len(root) || name[len(root)] == '/')
}

// Subtree returns the ids of the topics that are Within a root, in any order, in the memory of buf. ok is false if and
// only if there are more than limit. So unlike with Find, only the cost depends on how far the table is sorted.
func (v *View) Subtree(buf []uint32, root string, limit int) (ids []uint32, ok bool) {
	sorted, tail := v.topics.order.load()
	s := search{names: &v.topics, left: math.MaxInt}
	ids = buf[:0]
	for _, list := range sorted {
		if root != "" {
			list = s.subtree(list, 0, root)
		}
		if len(ids)+len(list) > limit {
			return ids[:0], false
		}
		ids = append(ids, list...)
	}
	for i := 0; i < len(tail) && len(ids) <= limit; i++ {
		if Within(s.rest(tail[i], 0), root) {
			ids = append(ids, tail[i])
		}
	}
	return ids, len(ids) <= limit
}
