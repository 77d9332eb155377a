// Package idmap has a map, a set and a cache for topic IDs. Their memory follows the number of entries, however high or
// scattered the IDs are. Consecutive IDs are neighbours in memory, so a reader of all topics gets nearly the speed of
// an array. With Go's map, it would miss the CPU cache for each message.
package idmap

import (
	"iter"
	"unsafe"
)

// Map is a hash table with double hashing. The zero value is empty. The ID math.MaxUint32 is not allowed.
//
// While one goroutine adds entries, others may use a copy of the Map to get the entries that it had when it was copied.
// This is safe because entries never move within an array, and a search only passes entries that are older.
type Map[V any] struct {
	slots []slot[V] // the length is 0 or a power of two
	len   int
}

type slot[V any] struct {
	key   uint32 // the ID plus one, or 0 if the slot is free
	value V
}

// Len returns the number of entries.
func (m *Map[V]) Len() int { return m.len }

// Bytes returns the memory of the map, without what its values point to.
func (m *Map[V]) Bytes() int64 { return int64(len(m.slots)) * int64(unsafe.Sizeof(slot[V]{})) }

// Get returns the value of an ID, or nil. The pointer is valid until the map grows.
func (m *Map[V]) Get(id uint32) *V {
	// This repeats the loop of find, so that the compiler can inline Get.
	for i := id + 1; m.len > 0; i += step(id + 1) {
		s := &m.slots[int(i)&(len(m.slots)-1)]
		if s.key == 0 {
			break
		}
		if s.key == id+1 {
			return &s.value
		}
	}
	return nil
}

// Put is like Get, but adds a zero value if the ID is missing.
func (m *Map[V]) Put(id uint32) *V {
	if m.len >= capacity(len(m.slots)) {
		m.Reserve(m.len + 1)
	}

	s := m.find(id + 1)
	if s.key == 0 {
		s.key = id + 1
		m.len++
	}
	return &s.value
}

// find returns the slot that has the key, or the free slot where it belongs.
func (m *Map[V]) find(key uint32) *slot[V] {
	for i := key; ; i += step(key) {
		if s := &m.slots[int(i)&(len(m.slots)-1)]; s.key == key || s.key == 0 {
			return s
		}
	}
}

// step returns the distance between the slots that a key tries. It is odd, so the key reaches all slots. Groups of 16
// keys share it, and so stay neighbours after a collision.
func step(key uint32) uint32 { return uint32(uint64(key|15)*0x9e3779b97f4a7c15>>32) | 1 }

// capacity returns how many entries fit into a number of slots.
func capacity(slots int) int { return slots * 3 / 4 }

// Reserve makes room for a total of n entries.
func (m *Map[V]) Reserve(n int) {
	size := len(m.slots)
	for capacity(size) < n {
		size = max(2*size, 2)
	}
	if size > len(m.slots) {
		m.move(size)
	}
}

// Unshare moves the entries to new memory, so that changes to their values don't affect earlier copies of the Map.
func (m *Map[V]) Unshare() { m.move(len(m.slots)) }

// Shares reports whether two maps use the same memory.
func (m *Map[V]) Shares(other *Map[V]) bool {
	return unsafe.SliceData(m.slots) == unsafe.SliceData(other.slots)
}

func (m *Map[V]) move(size int) {
	old := m.slots
	m.slots = make([]slot[V], size)
	for _, s := range old {
		if s.key != 0 {
			*m.find(s.key) = s
		}
	}
}

// All ranges over the entries.
func (m *Map[V]) All() iter.Seq2[uint32, V] {
	return func(yield func(uint32, V) bool) {
		for _, s := range m.slots {
			if s.key != 0 && !yield(s.key-1, s.value) {
				return
			}
		}
	}
}

// Set is a sparse bitmap of IDs. The zero value is empty.
type Set struct {
	words Map[uint64]
	len   int
}

// Len returns the number of IDs.
func (s *Set) Len() int { return s.len }

// Bytes returns the memory of the set.
func (s *Set) Bytes() int64 { return s.words.Bytes() }

// Has reports whether an ID is in the set.
func (s *Set) Has(id uint32) bool {
	word := s.words.Get(id / 64)
	return word != nil && *word>>(id%64)&1 != 0
}

// Add inserts an ID, and reports whether it is new.
func (s *Set) Add(id uint32) bool {
	word, bit := s.words.Put(id/64), uint64(1)<<(id%64)
	if *word&bit != 0 {
		return false
	}
	*word |= bit
	s.len++
	return true
}
