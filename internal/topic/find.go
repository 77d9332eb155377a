package topic

import (
	"iter"
	"slices"
	"sort"
	"strings"
)

// This file finds the topics that match a set of filters, without checking every name. The table keeps its ids in a few
// lists in tree order, where each subtree is contiguous. A search follows the trie of the filters through each list
// with binary searches. The newest ids (the tail) aren't sorted yet, so it checks those one by one.
//
// A list is outdated if topics were forgotten after it was made. It keeps the names of that time, so it is still
// sorted. In a node of the trie, literal has the levels that all its filters continue with. The children for the level
// after those are in words and star, and below means that a filter ends there with "**".

const (
	// scanSpeedup is about how much faster it is to check names in the order of their ids than in any other order.
	scanSpeedup = 8
	// probesPerSearch is about how many names it takes to find a subtree in a short list.
	probesPerSearch = 8
)

// Find returns the ids of the topics that f matches, in ascending order. Its cost grows with the subtrees that the
// filters name, and with the number of children at each "*". It gives up, and returns false, if it would have to look
// up more than about limit names. The caller may change the slice.
//
// The result includes all topics that were added before the call. Like Lookup, Find may miss forgotten topics in an old
// view.
func (v *View) Find(f *Filters, limit int) (ids []uint32, ok bool) {
	if f.wildcards {
		return v.topics.find(f, MaxLevels, limit, func(id uint32) bool { return f.Match(v.Name(id)) })
	}

	if len(f.canonical) > limit {
		return nil, false
	}
	for _, name := range f.canonical {
		if id, ok := v.Lookup(name); ok && f.slot.Has(name) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, true
}

// FindFew is Find with the limit at which it becomes faster to check all topics.
// It always succeeds if the filters have no wildcards.
func (v *View) FindFew(f *Filters) (ids []uint32, ok bool) {
	if !f.wildcards {
		return v.Find(f, MaxFilters)
	}
	return v.Find(f, v.topics.searchLimit())
}

// Matching ranges over the ids of the topics that f matches, in ascending order. It checks all topics if FindFew gives
// up. It also does so if many are unsorted: FindFew would check those too, and could collect millions of ids.
func (v *View) Matching(f *Filters) iter.Seq[uint32] {
	if manyUnsorted := v.Unsorted() > v.topics.searchLimit(); !manyUnsorted || !f.wildcards {
		if ids, ok := v.FindFew(f); ok {
			return slices.Values(ids)
		}
	}

	return func(yield func(uint32) bool) {
		for id := range v.Len() {
			if name := v.Name(id); name != "" && f.Match(name) && !yield(id) {
				return
			}
		}
	}
}

// searchLimit returns the number of lookups that take as long as a scan of all names.
func (d *dictionary) searchLimit() int { return int(d.count.Load() / scanSpeedup) }

// find returns the ids for which match is true, in ascending order, or false if that takes more than limit lookups. It
// only tries names that agree with a filter in their first levels. The argument "levels" says in how many.
func (d *dictionary) find(f *Filters, levels, limit int, match func(id uint32) bool) (ids []uint32, ok bool) {
	lists, tail := d.order.load()
	s := search{left: limit - countUnsorted(lists, tail)/scanSpeedup}
	for _, l := range lists {
		if l.sorted {
			s.names = l.names
			s.walk(&f.root, l.ids, 0, levels)
			s.walk(&f.reserved, l.ids, 0, levels)
		}
	}
	if s.left < 0 {
		return nil, false
	}

	// An outdated list can have free ids. A reused id does no harm, because match checks its current name.
	wanted := func(id uint32) bool { return d.entry(id) != nil && match(id) }
	ids = slices.DeleteFunc(slices.Concat(s.candidates...), func(id uint32) bool { return !wanted(id) })

	for _, l := range lists {
		if l.sorted {
			continue
		}
		for _, id := range l.ids {
			if wanted(id) {
				ids = append(ids, id)
			}
		}
	}
	for _, id := range tail {
		if match(id) {
			ids = append(ids, id)
		}
	}

	slices.Sort(ids)
	return slices.Compact(ids), true // filters can overlap, and a reused id can be in two lists
}

// search finds the parts of sorted lists in which a trie of filters can match.
type search struct {
	names      *dictionary
	left       int // how many more names may be looked up; negative after the search has given up
	candidates [][]uint32
}

// walk adds the candidates of a node. The ids are those of one subtree, and the node applies to their names from the
// byte offset "at" on. The argument "levels" says how many more levels to compare.
func (s *search) walk(n *node, ids []uint32, at, levels int) {
	if len(ids) > 0 && n.literal != "" && levels > 0 {
		path := Head(n.literal, levels)
		ids = s.subtree(ids, at, path)
		at += len(path) + 1
		levels -= strings.Count(path, "/") + 1
	}
	if len(ids) == 0 || s.left < 0 || n.empty() {
		return
	}

	// Stop narrowing if it can't exclude much, or costs more than checking each id. The caller checks all candidates.
	lastLevel := levels == 1
	allChildren := n.star != nil && (lastLevel || (n.star.literal == "" && n.star.below))
	if levels == 0 || n.below || allChildren || len(ids) <= probesPerSearch*n.words.len() {
		s.add(ids)
		return
	}

	if s.rest(ids[0], at) == "" { // the root of the subtree is a topic
		s.add(ids[:1])
		ids = ids[1:]
	}
	for word, child := range n.words.all {
		s.walk(child, s.subtree(ids, at, word), at+len(word)+1, levels-1)
	}

	for n.star != nil && len(ids) > 0 && s.left >= 0 {
		word := Head(s.rest(ids[0], at), 1)
		size := s.leading(ids, at, word)
		s.walk(n.star, ids[:size], at+len(word)+1, levels-1)
		ids = ids[size:]
	}
}

func (s *search) add(ids []uint32) {
	s.candidates = append(s.candidates, ids)
	s.left -= len(ids)
}

// rest returns the name of an id from a byte offset on, or "" if the name is shorter.
func (s *search) rest(id uint32, at int) string {
	s.left--
	name := s.names.name(id)
	return name[min(at, len(name)):]
}

// subtree returns the ids whose names continue at a byte offset with the levels of path.
func (s *search) subtree(ids []uint32, at int, path string) []uint32 {
	if s.left < 0 {
		return nil
	}
	ids = ids[sort.Search(len(ids), func(i int) bool { return Compare(s.rest(ids[i], at), path) >= 0 }):]
	return ids[:s.leading(ids, at, path)]
}

// leading counts the ids at the start of a list whose names continue with path. It takes O(log count) lookups.
func (s *search) leading(ids []uint32, at int, path string) int {
	outside := func(i int) bool {
		below, ok := strings.CutPrefix(s.rest(ids[i], at), path)
		return !ok || (below != "" && below[0] != '/')
	}

	// Exponential search: double the bound until it is outside, and then bisect.
	low, high := 0, 0 // ids[:low] are inside
	for high < len(ids) && !outside(high) {
		low, high = high+1, 2*high+1
	}
	return low + sort.Search(min(high, len(ids))-low, func(i int) bool { return outside(low + i) })
}
