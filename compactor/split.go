package compactor

import (
	"cmp"
	"slices"
	"sort"
	"strings"

	"chorale/internal/topic"
)

const (
	// A Splitter knows the sizes of topics to about 1/precision of a store.
	precision = 64
	// MaxApart is how many subtrees a split keeps apart at most. Each can add two stores.
	MaxApart = 64
)

// Splitter computes the adaptive split, which divides topics among stores. Each store is an interval of the topics in
// tree order, so a reader can tell from a store's first and last topic whether it needs the store.
//
// The problem: a store is dropped, rewritten and repaired as a whole, and topics differ widely in size. A fixed rule,
// such as a store per three-level prefix, can put a quiet topic into the file of a huge one. It also makes the number
// of files depend on how users name their topics.
//
// The rule: for a given limit on the size of a store, a greedy pass fills one store after the other. It never cuts a
// subtree that is within the limit, so the cuts are as high in the tree as they can be. A busy topic gets a store of
// its own, which may exceed the limit. Quiet neighbours share one. A binary search finds the lowest limit for which the
// pass needs no more stores than are allowed.
//
// For example, three stores are allowed for a (900 bytes), b/x (30), b/y (30) and c (40):
//
//	limit 100:  a | b/x b/y c       two stores, so a lower limit may do
//	limit  59:  a | b/x | b/y | c   too many
//	limit  60:  a | b/x b/y | c     the result: the cuts are b/x and c
//
// This follows the split in the article about Jane Street's Aria.
//
// The memory of a Splitter depends on the number of stores, not on the number of topics: it joins quiet neighbours into
// groups as they arrive.
type Splitter struct {
	stores  int
	apart   []topic.Span
	borders []string // the bounds of s.apart that the topics haven't reached yet, in tree order

	groups []group
	last   string // the newest topic
	total  uint64
}

// group is a topic, or neighbouring topics that are too quiet to be worth separating.
type group struct {
	first  string // its first topic
	bytes  uint64
	common int  // how many levels that topic shares with the topic before it
	border bool // a subtree that should be kept apart begins or ends before the group

	// Cuts sets these fields.
	forced  bool   // a store must begin here
	subtree uint64 // size of the smallest subtree that a cut before the group would divide
}

// NewSplitter returns a Splitter for the given number of stores, which must be at least 1. The topics of each filter in
// apartFilters share no store with other topics, even if that takes more stores. The filters must be topics or
// subtrees. If more than MaxApart of them have messages, only the largest count.
func NewSplitter(stores int, apartFilters []string) *Splitter {
	s := &Splitter{stores: stores}
	for _, filter := range apartFilters {
		span := topic.SpanOf(filter)
		s.apart = append(s.apart, span)
		s.borders = append(s.borders, span.From, span.To)
	}
	slices.SortFunc(s.borders, topic.Compare)
	return s
}

// Add adds the next topic. Topics must be added in tree order.
func (s *Splitter) Add(name string, bytes uint64) {
	g := group{first: name, bytes: bytes, common: topic.CommonLevels(s.last, name)}
	for ; len(s.borders) > 0 && topic.Compare(s.borders[0], name) <= 0; s.borders = s.borders[1:] {
		g.border = true
	}

	s.join(g.common)
	s.groups = append(s.groups, g)
	s.last = name
	s.total += bytes
}

// join joins the newest groups while they are small. It removes a possible cut only if the cuts on both sides of it are
// at least as high in the tree. The argument is the value of group.common for the next group.
func (s *Splitter) join(common int) {
	n := len(s.groups)
	small := s.total / uint64(s.stores*precision)
	for ; n > 1; n-- {
		x, y := &s.groups[n-2], &s.groups[n-1]
		if y.border || y.common < max(x.common, common) || x.bytes+y.bytes > small {
			break
		}
		x.bytes += y.bytes
	}

	if n > 0 && n == len(s.groups) {
		s.groups[n-1].first = strings.Clone(s.groups[n-1].first) // the caller's name may be part of a large buffer
	}
	s.groups = s.groups[:n]
}

// Cuts returns the topics with which the stores begin, in tree order, except for the first store.
func (s *Splitter) Cuts() []string {
	if len(s.groups) == 0 {
		return nil
	}

	before := make([]uint64, len(s.groups)+1) // the bytes of the groups before each group
	for i, g := range s.groups {
		before[i+1] = before[i] + g.bytes
	}
	s.measureSubtrees(before)

	// n stores need n-1 cuts. Forced cuts are extra.
	allowed := s.stores - 1 + s.forceCuts(before)
	low, high := uint64(0), s.total
	for low < high {
		if limit := low + (high-low)/2; len(s.fill(limit)) <= allowed {
			high = limit
		} else {
			low = limit + 1
		}
	}

	var cuts []string
	for _, i := range s.fill(high) {
		cuts = append(cuts, strings.Clone(s.groups[i].first))
	}
	return cuts
}

// measureSubtrees sets group.subtree. The subtree that a cut divides extends to the nearest cuts that are higher in the
// tree.
func (s *Splitter) measureSubtrees(before []uint64) {
	groups := s.groups
	start := make([]int, len(groups)) // the first group of the subtree
	var open []int                    // the cuts whose subtree hasn't ended yet, highest first
	for i := 1; i <= len(groups); i++ {
		for len(open) > 0 && (i == len(groups) || groups[open[len(open)-1]].common > groups[i].common) {
			k := open[len(open)-1]
			groups[k].subtree = before[i] - before[start[k]]
			open = open[:len(open)-1]
		}
		if i == len(groups) {
			return
		}

		if len(open) > 0 {
			k := open[len(open)-1]
			start[i] = k
			if groups[k].common == groups[i].common { // both cuts divide the same subtree
				start[i] = start[k]
			}
		}
		open = append(open, i)
	}
}

// forceCuts sets group.forced around the largest subtrees of s.apart, and returns the number of these cuts.
func (s *Splitter) forceCuts(before []uint64) (cuts int) {
	at := func(bound string) int {
		return sort.Search(len(s.groups), func(i int) bool { return topic.Compare(s.groups[i].first, bound) >= 0 })
	}

	var spans [][2]int
	for _, span := range s.apart {
		if from, to := at(span.From), at(span.To); from < to {
			spans = append(spans, [2]int{from, to})
		}
	}

	slices.SortStableFunc(spans, func(a, b [2]int) int {
		return cmp.Compare(before[b[1]]-before[b[0]], before[a[1]]-before[a[0]])
	})
	for _, span := range spans[:min(len(spans), MaxApart)] {
		for _, i := range span {
			if i > 0 && i < len(s.groups) {
				s.groups[i].forced = true
			}
		}
	}

	for _, g := range s.groups {
		if g.forced {
			cuts++
		}
	}
	return cuts
}

// fill is the greedy pass. It returns the indexes of the groups with which the stores begin, except for the first
// store.
//
// It never divides a piece, which is a largest subtree that is within the limit, or else a single group. A topic is
// busy if it is a piece by itself and has more than half of the limit. It gets a cut on both sides.
func (s *Splitter) fill(limit uint64) (cuts []int) {
	var store uint64 // bytes of the current store
	var afterBusy bool
	for i := 0; i < len(s.groups); {
		end := i + 1
		piece := s.groups[i].bytes
		for ; end < len(s.groups) && s.groups[end].subtree <= limit && !s.groups[end].forced; end++ {
			piece += s.groups[end].bytes
		}

		busy := end == i+1 && piece > limit/2
		if i > 0 && (s.groups[i].forced || busy || afterBusy || store+piece > limit) {
			cuts = append(cuts, i)
			store = 0
		}

		store += piece
		afterBusy = busy
		i = end
	}
	return cuts
}
