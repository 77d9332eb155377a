package laps

import (
	"cmp"
	"math"
	"slices"
	"sort"
	"strings"

	"chorale/internal/topic"
)

// This file chooses what the readers of a benchmark ask for, such as a subtree with 1 % of the messages. A stream
// numbers its topics in tree order, so each subtree is an interval of these numbers.

const (
	// subtreeLevels is the depth of the deepest subtrees that Subtrees lists.
	subtreeLevels = 4
	// fewSubtrees is the number of subtrees below which single topics count as subtrees too.
	fewSubtrees = 1000
)

// Part is the topics that some filters select.
type Part struct {
	Filters []string
	lo, hi  uint32   // interval of Stream.topics
	only    []uint32 // in ascending order; nil if the part has the whole interval
}

func interval(filter string, lo, hi uint32) Part {
	return Part{Filters: []string{filter}, lo: lo, hi: hi}
}

func scattered(filters []string, topics []uint32) Part {
	slices.Sort(topics)
	return Part{filters, topics[0], topics[len(topics)-1] + 1, topics}
}

// String returns the first filter, and says if there are more.
func (p Part) String() string {
	if len(p.Filters) > 1 {
		return p.Filters[0] + " and others"
	}
	return p.Filters[0]
}

func (p Part) has(id uint32) bool {
	if p.only == nil {
		return p.lo <= id && id < p.hi
	}
	_, found := slices.BinarySearch(p.only, id)
	return found
}

func (p Part) overlaps(q Part) bool { return p.lo < q.hi && q.lo < p.hi }

// All returns the part that has all topics.
func (s *Stream) All() Part { return interval("**", 0, uint32(len(s.topics))) }

// Topic returns the part that has one topic, or none if the stream lacks the topic.
func (s *Stream) Topic(name string) Part {
	lo, found := slices.BinarySearchFunc(s.topics, name, topic.Compare)
	if !found {
		return interval(name, uint32(lo), uint32(lo))
	}
	return interval(name, uint32(lo), uint32(lo+1))
}

// Subtree returns the part that has a topic and all topics below it. It may be empty.
func (s *Stream) Subtree(name string) Part {
	p, prefix := s.Topic(name), name+"/"
	rest := s.topics[p.hi:]
	below := sort.Search(len(rest), func(i int) bool { return !strings.HasPrefix(rest[i], prefix) })
	return interval(prefix+"**", p.lo, p.hi+uint32(below))
}

// Sized is a part with its share of the messages of a lap, from 0 to 1.
type Sized struct {
	Part
	Share float64
}

// BySize is a list of parts, smallest first.
type BySize []Sized

// Parts returns the list without the shares.
func (l BySize) Parts() (out []Part) {
	for _, p := range l {
		out = append(out, p.Part)
	}
	return out
}

func (s *Stream) bySize(parts []Part) BySize {
	lap, out := s.History(s.Lap()), make(BySize, len(parts))
	for i, p := range parts {
		out[i] = Sized{p, float64(lap.Count(p)) / float64(s.Lap())}
	}
	slices.SortStableFunc(out, func(a, b Sized) int { return cmp.Compare(a.Share, b.Share) })
	return out
}

// Singles lists a part for each topic.
func (s *Stream) Singles() BySize {
	parts := make([]Part, len(s.topics))
	for i, name := range s.topics {
		parts[i] = interval(name, uint32(i), uint32(i+1))
	}
	return s.bySize(parts)
}

// Subtrees lists the subtrees of the first four levels. If the tree has few of them, its leaves count as subtrees too.
func (s *Stream) Subtrees() BySize {
	var parts []Part
	seen := map[string]bool{}
	add := func(name string) {
		if !seen[name] {
			seen[name] = true
			parts = append(parts, s.Subtree(name))
		}
	}

	for _, name := range s.topics {
		for levels := 1; levels <= min(subtreeLevels, strings.Count(name, "/")); levels++ {
			add(topic.Head(name, levels))
		}
	}

	if len(parts) < fewSubtrees {
		for _, name := range s.topics {
			add(name)
		}
	}
	return s.bySize(parts)
}

// Near returns the n smallest parts that have at least the given share. If too few are that large, it returns the n
// largest parts.
func (l BySize) Near(share float64, n int) BySize {
	i := sort.Search(len(l), func(i int) bool { return l[i].Share >= share })
	i = max(min(i, len(l)-n), 0)
	return l[i:min(i+n, len(l))]
}

// Disjoint returns up to n parts that have no topic in common. Part k has about 10 % ÷ k^1.5 of the messages. So
// 1,000 parts range from 10 % to 0.0003 %, and together they have about a quarter of the messages.
func (l BySize) Disjoint(n int) (out BySize) {
	take := func(p Sized) {
		if len(out) < n && !slices.ContainsFunc(out, func(q Sized) bool { return p.overlaps(q.Part) }) {
			out = append(out, p)
		}
	}

	for _, p := range slices.Backward(l) {
		if p.Share <= 0.1/math.Pow(float64(len(out)+1), 1.5) {
			take(p)
		}
	}
	for _, p := range l { // the tree may have too few tiny subtrees
		take(p)
	}

	slices.SortStableFunc(out, func(a, b Sized) int { return cmp.Compare(a.Share, b.Share) })
	return out
}
