package retention

import (
	"iter"
	"strings"

	"chorale/internal/topic"
)

// Matching ranges over the notices for which Notice.Overlaps is true. It is much faster for many masked ones.
func Matching(list []*Notice, filter string) iter.Seq[*Notice] {
	return func(yield func(*Notice) bool) {
		original, _ := topic.Original(filter)
		forReserved, forOthers := spellings{plain: filter}, spellings{plain: original}
		for _, n := range list {
			s := &forOthers
			if topic.Reserved(n.Filter) {
				s = &forReserved
			}
			if overlap(n.Filter, s.like(n)) && !yield(n) {
				return
			}
		}
	}
}

// spellings caches the results of Notice.spell for one filter.
type spellings struct{ plain, masked string }

func (s *spellings) like(n *Notice) string {
	if !n.Masked() {
		return s.plain
	}
	if s.masked == "" {
		s.masked = mask(s.plain)
	}
	return s.masked
}

// NoticeIndex finds the notices of many topics, without comparing each topic with each notice. It has each notice under
// one level of its filter, or under "" if all are wildcards.
type NoticeIndex map[string][]*Notice

// IndexNotices chooses for each notice the level that has the fewest so far.
func IndexNotices(list []*Notice) NoticeIndex {
	x := NoticeIndex{}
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

// Any reports whether a wanted notice after a seq overlaps a topic.
func (x NoticeIndex) Any(name string, after uint64, wanted func(*Notice) bool) bool {
	for key := range strings.SplitSeq("/"+name+"/"+mask(name), "/") {
		for n := range Matching(since(x[key], after), name) {
			if wanted(n) {
				return true
			}
		}
	}
	return false
}
