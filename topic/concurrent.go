package topic

import (
	"fmt"
	"sync/atomic"
)

const pageLen = 512

// list is a slice for one writer and any number of readers. Its elements never move.
type list[T any] struct {
	pages atomic.Pointer[[]*[pageLen]T]
	n     atomic.Uint32
}

func (l *list[T]) len() uint32 { return l.n.Load() }

// at returns element i, which must exist.
func (l *list[T]) at(i uint32) *T { return &(*l.pages.Load())[i/pageLen][i%pageLen] }

// get returns element i. It panics if the element doesn't exist.
func (l *list[T]) get(i uint32) *T {
	if n := l.len(); i >= n {
		panic(fmt.Sprintf("topic: id %d doesn't exist, the table has %d", i, n))
	}
	return l.at(i)
}

func (l *list[T]) append(v T) {
	i := l.n.Load()
	if i%pageLen == 0 {
		var pages []*[pageLen]T
		if p := l.pages.Load(); p != nil {
			pages = *p
		}
		pages = append(pages, new([pageLen]T)) // safe: readers don't look past the old length
		l.pages.Store(&pages)
	}
	*l.at(i) = v
	l.n.Add(1)
}

// index is a hash table of ids with open addressing, for one writer and any number of readers. A slot holds id+1, or 0 if it
// is empty. Ids are never removed. A reader may keep using the old slots while the writer replaces them. Such a reader only
// misses the ids that are added meanwhile.
type index struct {
	slots atomic.Pointer[[]atomic.Uint32]
}

func (x *index) init() {
	slots := make([]atomic.Uint32, 64)
	x.slots.Store(&slots)
}

// find returns the id that has this hash and for which same(id) is true.
func (x *index) find(hash uint64, same func(id uint32) bool) (uint32, bool) {
	slots := *x.slots.Load()
	mask := uint64(len(slots) - 1)
	for i := hash & mask; ; i = (i + 1) & mask {
		v := slots[i].Load()
		if v == 0 {
			return 0, false
		}
		if same(v - 1) {
			return v - 1, true
		}
	}
}

// insert adds an id. Ids must be inserted in order, starting at 0.
func (x *index) insert(hash uint64, id uint32, hashOf func(id uint32) uint64) {
	x.reserve(id, 1, hashOf)
	place(*x.slots.Load(), hash, id)
}

// reserve makes room for more ids in an index that holds n ids. It keeps the load factor at or below 3/4.
func (x *index) reserve(n, more uint32, hashOf func(id uint32) uint64) {
	size := len(*x.slots.Load())
	for uint64(size)/4*3 < uint64(n)+uint64(more) {
		size *= 2
	}
	if size == len(*x.slots.Load()) {
		return
	}
	slots := make([]atomic.Uint32, size)
	for id := range n {
		place(slots, hashOf(id), id)
	}
	x.slots.Store(&slots)
}

func place(slots []atomic.Uint32, hash uint64, id uint32) {
	mask := uint64(len(slots) - 1)
	i := hash & mask
	for slots[i].Load() != 0 {
		i = (i + 1) & mask
	}
	slots[i].Store(id + 1)
}
