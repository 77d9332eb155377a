package topic

import (
	"context"
	"slices"
	"unsafe"

	"chorale/internal/memory"
)

// This file sorts the ids of a table by name in the background, so that searches can find a subtree quickly. As in a
// log-structured merge tree, new ids become a short sorted list, and lists of similar length are merged. Forgetting
// topics replaces the dictionary of names with a copy (a fork), and leaves it to the sorter to clean the lists.

const (
	// sortAfter is how many new topics wake KeepSorted. Each search checks the unsorted names one by one.
	sortAfter = 256
	// sortAtOnce limits the names in one step of sorting, so that they fit into the CPU caches.
	sortAtOnce = 32 << 10
	// yieldAfter is how many names KeepSorted compares between two calls of yield.
	yieldAfter = 2048
)

// KeepSorted sorts whenever there are enough new topics, or some were forgotten, until ctx ends. It calls yield between
// short pieces of its work, so that more urgent work can go first. It calls pause after each round. A pause lets new
// topics pile up, which saves merges.
func (t *Table) KeepSorted(ctx context.Context, yield, pause func()) {
	for {
		select {
		case <-t.unsorted:
			t.sort(ctx, yield)
			pause()
		case <-ctx.Done():
			return
		}
	}
}

// wakeSorter makes KeepSorted begin a round.
func (t *Table) wakeSorter() {
	select {
	case t.unsorted <- struct{}{}:
	default:
	}
}

// Sort frees the names of forgotten topics. Then it puts the topics that exist now into tree order, unless ctx ends or
// the view changes first. That only affects the cost of searches: they check each unsorted name. Sort blocks neither
// the writer nor readers.
func (t *Table) Sort(ctx context.Context) { t.sort(ctx, func() {}) }

func (t *Table) sort(ctx context.Context, yield func()) {
	t.sorting.Lock()
	defer t.sorting.Unlock()

	topics := func() *dictionary { return &t.View().topics }
	partitions := func() *dictionary { return &t.View().partitions }
	for _, newest := range []func() *dictionary{partitions, topics} {
		s := sorter{names: newest(), newest: newest, yield: yield}
		s.run(ctx)
	}
}

// sorter is one round of sorting a dictionary.
type sorter struct {
	names  *dictionary
	newest func() *dictionary // returns the newest fork of names, which gets the results

	yield func()
	steps int
	buf   []namedID
}

type namedID struct {
	name string
	id   uint32
}

// run updates the lists, sorts them, and merges those of similar length. Searches benefit from each step at once.
func (s *sorter) run(ctx context.Context) {
	for _, l := range s.names.closeTail() {
		if l.outdatedIn(s.names) {
			s.install([]*idList{l}, s.updated(l))
		}
	}

	for ctx.Err() == nil && s.newest() == s.names {
		lists, _ := s.names.order.load()
		if i := slices.IndexFunc(lists, func(l *idList) bool { return !l.sorted }); i >= 0 {
			ids := lists[i].ids
			n := min(len(ids), sortAtOnce)
			s.install(lists[i:i+1], s.sorted(ids[:n]), s.names.newList(ids[n:], false))
		} else if i := nextMerge(lists); i >= 0 {
			s.install(lists[i:i+2], s.merged(lists[i].ids, lists[i+1].ids))
		} else {
			return
		}
	}
}

func (s *sorter) install(old []*idList, with ...*idList) { s.newest().order.replace(old, with...) }

func (s *sorter) step() {
	s.steps++
	if s.steps%yieldAfter == 0 {
		s.yield()
	}
}

// updated returns a list without the ids that have been removed.
func (s *sorter) updated(l *idList) *idList {
	valid := l.validator(s.names, len(l.ids), s.step)
	count := 0
	for _, id := range l.ids {
		s.step()
		if valid(id) {
			count++
		}
	}
	if count == len(l.ids) {
		return s.names.newList(l.ids, l.sorted)
	}

	kept := make([]uint32, 0, count)
	for _, id := range l.ids {
		s.step()
		if valid(id) {
			kept = append(kept, id)
		}
	}
	return s.names.newList(kept, l.sorted)
}

// nextMerge returns the index of the list that should be merged with the following one, or -1. It prefers short lists.
func nextMerge(lists []*idList) int {
	best, bestLen := -1, 0
	for i := range len(lists) - 1 {
		a, b := len(lists[i].ids), len(lists[i+1].ids)
		if a <= 2*b && (best < 0 || a+b < bestLen) {
			best, bestLen = i, a+b
		}
	}
	return best
}

// sorted returns a list of the ids in tree order.
func (s *sorter) sorted(ids []uint32) *idList {
	s.buf = slices.Grow(s.buf[:0], len(ids))
	for _, id := range ids {
		s.buf = append(s.buf, namedID{s.names.name(id), id})
	}
	slices.SortFunc(s.buf, func(a, b namedID) int {
		s.step()
		return Compare(a.name, b.name)
	})

	out := make([]uint32, len(s.buf))
	for i, one := range s.buf {
		out[i] = one.id
	}
	return s.names.newList(out, true)
}

// merged merges two sorted lists that aren't empty.
func (s *sorter) merged(first, second []uint32) *idList {
	out := make([]uint32, 0, len(first)+len(second))
	a, b := &mergeInput{ids: first}, &mergeInput{ids: second}
	for len(a.ids) > 0 {
		s.step()
		if Compare(a.peek(s.names), b.peek(s.names)) > 0 {
			a, b = b, a
		}
		out = append(out, a.pop())
	}
	return s.names.newList(append(out, b.ids...), true)
}

// mergeInput is the rest of a sorted list.
//
// Among millions of topics, each name misses the CPU cache twice. So an input looks up its names in batches, in which
// those misses overlap.
type mergeInput struct {
	ids   []uint32
	names []string // of the first ids
	batch [32]string
}

// peek returns the first name.
func (in *mergeInput) peek(d *dictionary) string {
	if len(in.names) == 0 {
		in.names = in.batch[:min(len(in.batch), len(in.ids))]
		for i := range in.names {
			in.names[i] = d.name(in.ids[i])
			memory.Prefetch(unsafe.Pointer(unsafe.StringData(in.names[i])))
		}
	}
	return in.names[0]
}

// pop removes the id whose name peek has returned.
func (in *mergeInput) pop() uint32 {
	id := in.ids[0]
	in.ids, in.names = in.ids[1:], in.names[1:]
	return id
}
