package topic

import (
	"slices"
	"sync"
)

// shortTail is the longest tail from which the writer removes ids itself.
const shortTail = 4 * sortAfter

// order lists the ids of a dictionary in tree order, so that a binary search finds a subtree. Each id is either in one
// of the lists, or in the unsorted tail. The writer only appends to the tail, which keeps new topics cheap. Table.Sort
// moves ids from there to sorted lists in the background.
type order struct {
	mu    sync.Mutex // guards the two slice headers; the elements never change
	lists []*idList  // after Sort, all are sorted, and each is less than half as long as the one before
	tail  []uint32
}

// idList is an immutable part of an order.
//
// To remove names, the writer makes a copy of the dictionary, called a fork. Removing a few ids from a list of millions
// would take it too long. So the forks share their lists, and Table.Sort removes the ids later. Until then the list is
// outdated: some of its ids are free, or have other names. A binary search still works, because the list keeps the
// names that it was made from.
type idList struct {
	ids    []uint32
	sorted bool
	names  *dictionary // only its pages and its generation are set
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
	if !l.outdatedIn(d) || l.names.page(id) == d.page(id) {
		return true
	}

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
	removed := make([]uint64, end/64)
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
	if len(tail) > shortTail {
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
