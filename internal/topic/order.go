package topic

import (
	"slices"
	"sync"
)

// This file keeps the ids of a dictionary, which maps ids to names, sorted by name. In that order (tree order), the
// topics of a subtree are neighbours, so a binary search finds them. There is one writer, which applies the log and
// must never pause for long. So neither adding nor removing a name may cost more in a larger dictionary.
//
// Adding works as in a log-structured merge tree. The writer appends a new id to an unsorted tail. In the background,
// Table.Sort turns the tail into a sorted list, and merges lists of similar length. A search looks into every list.
//
// Removing is copy-on-write. A dictionary stores its names in pages of 256 ids. To remove names, the writer makes a
// fork: a new dictionary that shares all pages except those with a removed name. The fork has the next generation
// number. It also shares the lists, from which Table.Sort removes the ids later. Until then, a list is outdated: some
// of its ids are free, or have been reused for other names. Each list therefore keeps the pages that it was sorted by.
//
// For example, a list of generation 4 has the ids [7 2 9] for the names [a b c]. The writer removes b, and gives id 2
// to the new topic z:
//
//	                       id 7  id 2  id 9
//	the list's pages (4)   a     b     c
//	the fork's pages (5)   a     z     c      and its tail is [2]
//
// With the fork's names, the list would no longer be sorted, and a binary search could miss c. With its own names, it
// still is. A search for b finds id 2 there, and discards it, because its current name doesn't match. A search for z
// finds id 2 in the tail.

// shortTail is the longest tail from which the writer removes ids itself.
const shortTail = 4 * sortAfter

// order has the ids of a dictionary. Each id that is in use is either in one of the lists, or in the tail.
type order struct {
	mu    sync.Mutex // guards the two slice headers; the elements never change
	lists []*idList  // after Sort, all are sorted, and each is less than half as long as the one before
	tail  []uint32
}

// idList is an immutable part of an order. Several forks can share it.
type idList struct {
	ids    []uint32
	sorted bool        // false for a former tail
	names  *dictionary // as they were when the list was made; only the pages and the generation are set
}

// newList returns a list of ids that are in use in d.
func (d *dictionary) newList(ids []uint32, sorted bool) *idList {
	names := &dictionary{generation: d.generation} // d itself would keep all older lists in memory
	names.pages.Store(d.pages.Load())
	return &idList{ids: ids, sorted: sorted, names: names}
}

// outdatedIn reports whether names have been removed between the making of the list and d.
func (l *idList) outdatedIn(d *dictionary) bool { return l.names.generation != d.generation }

// validIn reports whether an id of the list still has the same meaning in d.
func (l *idList) validIn(d *dictionary, id uint32) bool {
	if !l.outdatedIn(d) || l.names.page(id) == d.page(id) { // a removal would have copied the page
		return true
	}

	// A topic that was removed and created again has the same name, but another first seq.
	then, now := l.names.entry(id), d.entry(id)
	return then != nil && now != nil && then.first.Load() == now.first.Load() && l.names.name(id) == d.name(id)
}

// validator returns a function that is like validIn, but faster if it is called for so many ids. In tree order, each id
// would cost several cache misses, so validator compares the pages that have changed in advance.
// It calls step for each id that it compares, so that the background sorter can yield the processor.
func (l *idList) validator(d *dictionary, ids int, step func()) func(id uint32) bool {
	if ids <= d.searchLimit() {
		return func(id uint32) bool { return l.validIn(d, id) }
	}

	end := uint64(len(*l.names.pages.Load())) * pageLen
	removed := make([]uint64, end/64) // one bit per id
	for first := uint64(0); first < end; first += pageLen {
		if l.names.page(uint32(first)) == d.page(uint32(first)) {
			continue
		}
		for id := first; id < first+pageLen; id++ {
			step()
			if !l.validIn(d, uint32(id)) {
				removed[id/64] |= 1 << (id % 64)
			}
		}
	}
	return func(id uint32) bool { return removed[id/64]>>(id%64)&1 == 0 }
}

func (o *order) load() (lists []*idList, tail []uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.lists, o.tail
}

func (o *order) add(id uint32) {
	o.mu.Lock()
	o.tail = append(o.tail, id)
	o.mu.Unlock()
}

// fork makes o the order of a dictionary without the given ids, which must be ascending. Its cost doesn't grow with the
// size of the dictionary.
func (o *order) fork(from *dictionary, without []uint32) {
	lists, tail := from.order.load()
	if len(tail) > shortTail { // it becomes an outdated list, which Table.Sort will clean
		o.lists = append(slices.Clip(lists), from.newList(tail, false))
		return
	}

	o.lists = lists
	o.tail = slices.DeleteFunc(slices.Clone(tail), func(id uint32) bool {
		_, removed := slices.BinarySearch(without, id)
		return removed
	})
}

// closeTail turns the tail into a list, and returns all lists.
func (d *dictionary) closeTail() []*idList {
	o := &d.order
	o.mu.Lock()
	defer o.mu.Unlock()

	if len(o.tail) > 0 {
		o.lists = append(slices.Clip(o.lists), d.newList(o.tail, false))
		o.tail = nil
	}
	return o.lists
}

// replace puts new lists in the place of adjacent old ones, and drops empty lists. It does nothing if o doesn't have
// the old ones.
func (o *order) replace(old []*idList, with ...*idList) {
	o.mu.Lock()
	defer o.mu.Unlock()

	i := slices.Index(o.lists, old[0])
	if i < 0 || !slices.Equal(o.lists[i:min(i+len(old), len(o.lists))], old) {
		return
	}

	lists := slices.Concat(o.lists[:i], with, o.lists[i+len(old):])
	o.lists = slices.DeleteFunc(lists, func(l *idList) bool { return len(l.ids) == 0 })
}

// Unsorted returns how many topics each search must check one by one, because Table.Sort hasn't reached them yet.
func (v *View) Unsorted() int { return countUnsorted(v.topics.order.load()) }

func countUnsorted(lists []*idList, tail []uint32) int {
	n := len(tail)
	for _, l := range lists {
		if !l.sorted {
			n += len(l.ids)
		}
	}
	return n
}
