package topic

import (
	"fmt"
	"hash/maphash"
	"math"
	"math/bits"
	"slices"
	"sync/atomic"
	"unsafe"

	"chorale/internal/memory"
)

// index finds the id of a name. It is a hash table with open addressing, for one writer and any number of readers. It
// stores only ids, and leaves their names to a dictionary. It has many shards, so that resizing one of them doesn't
// stall the writer.
type index struct {
	seed   maphash.Seed
	shards [shards]shard
}

const shards = 256

// shard is a part of an index. A reader may keep using the old slots while the writer replaces them. Such a reader
// still finds all ids, except those that are added in the meantime.
type shard struct {
	slots       atomic.Pointer[slots] // nil before the first id
	count, used int                   // ids, and ids plus vacated slots; only the writer uses these fields
	spread      int                   // slots per 256 ids after a resize
}

// slots is the table of a shard. A slot is empty, is vacated, or has id+1 in its low idBits bits. The bits above are
// a tag from the name's hash, as in Abseil's Swiss tables. So a search reads hardly any name but the right one, each of
// which would be a cache miss. The tag has 8 bits or more until there are millions of topics.
type slots struct {
	list   []atomic.Uint32
	idBits uint8
}

// A search stops at an empty slot. So a removed id leaves a vacated slot, or the ids after it couldn't be found.
const empty, vacated = 0, math.MaxUint32

// newSlots returns n empty slots. They fit the ids below twice the bound, so a growing table rarely needs wider ones.
func newSlots(n int, bound uint32) *slots {
	return &slots{make([]atomic.Uint32, n), uint8(min(bits.Len64(2*uint64(bound)+1), 32))}
}

func (s *slots) idMask() uint32 { return 1<<s.idBits - 1 }

// fits reports whether a slot can hold an id, and still differ from a vacated one.
func (s *slots) fits(id uint32) bool { return id+1 < s.idMask() }

// tag has the low bits of the hash's upper half, whose high bits choose the home.
func (s *slots) tag(hash uint64) uint32 { return uint32(hash>>32) << s.idBits }

// id returns the id in a slot that is neither empty nor vacated.
func (s *slots) id(v uint32) uint32 { return v&s.idMask() - 1 }

// home returns the slot at which the search for a hash starts.
func (s *slots) home(hash uint64) int { return int(hash >> 32 * uint64(len(s.list)) >> 32) }

// search returns the first slot, in the order for a hash, that has an id for which same is true. If there is none, it
// returns the empty slot at which the search has ended, and Unknown.
func (s *slots) search(hash uint64, same func(id uint32) bool) (*atomic.Uint32, uint32) {
	tag, tagMask := s.tag(hash), ^s.idMask()
	for i := s.home(hash); ; i++ {
		if i == len(s.list) {
			i = 0
		}
		switch v := s.list[i].Load(); {
		case v == empty:
			return &s.list[i], Unknown
		case v&tagMask == tag && v != vacated && same(s.id(v)):
			return &s.list[i], s.id(v)
		}
	}
}

func (s *slots) put(hash uint64, id uint32) {
	slot, _ := s.search(hash, func(uint32) bool { return false })
	slot.Store(s.tag(hash) | (id + 1))
}

func newIndex() *index {
	x := &index{seed: maphash.MakeSeed()}
	for i := range x.shards {
		x.shards[i].spread = 448 + i/2 // with equal sizes, all shards would be full at the same time
	}
	return x
}

func (x *index) hash(name string) uint64 { return maphash.String(x.seed, name) }

func (x *index) shard(hash uint64) *shard { return &x.shards[uint8(hash)] }

// find returns the id that has this hash and for which same(id) is true, or else Unknown.
func (x *index) find(hash uint64, same func(id uint32) bool) uint32 {
	slots := x.shard(hash).slots.Load()
	if slots == nil {
		return Unknown
	}
	_, id := slots.search(hash, same)
	return id
}

// prefetch starts to load the first slot of a search into the CPU cache.
func (x *index) prefetch(hash uint64) {
	if slots := x.shard(hash).slots.Load(); slots != nil {
		memory.Prefetch(unsafe.Pointer(&slots.list[slots.home(hash)]))
	}
}

// insert adds an id. In this method and the following ones, d must have the names of all ids in the index.
func (x *index) insert(name string, id uint32, d *dictionary) {
	hash := x.hash(name)
	s := x.shard(hash)
	if slots := s.slots.Load(); slots == nil || (s.used+1)*4 > len(slots.list)*3 || !slots.fits(id) {
		x.resize(s, s.count+1, d)
	}
	s.place(hash, id)
}

func (s *shard) place(hash uint64, id uint32) {
	s.slots.Load().put(hash, id)
	s.count++
	s.used++
}

func (x *index) remove(name string, id uint32, d *dictionary) {
	hash := x.hash(name)
	s := x.shard(hash)
	slots := s.slots.Load()
	slot, _ := slots.search(hash, func(other uint32) bool { return other == id })
	slot.Store(vacated)
	s.count--

	if s.count*8 < len(slots.list) {
		x.resize(s, s.count, d)
	}
}

// bulk collects ids that are inserted into an index later, all at once. If there are millions, inserting them shard by
// shard avoids most cache misses. An element holds the upper half of the hash, and the id.
type bulk [shards][]uint64

func (b *bulk) add(hash uint64, id uint32) {
	b[uint8(hash)] = append(b[uint8(hash)], hash>>32<<32|uint64(id))
}

// insertAll inserts ids whose names aren't in the index. It fails if two of them have the same name.
func (x *index) insertAll(b *bulk, d *dictionary) error {
	for i := range b {
		list := b[i]
		b[i] = nil
		if len(list) == 0 {
			continue
		}

		s := &x.shards[i]
		x.resize(s, s.count+len(list), d)

		// Sorting makes equal hashes adjacent, and only those can have the same name.
		slices.Sort(list)
		for k, e := range list {
			for j := k - 1; j >= 0 && list[j]>>32 == e>>32; j-- {
				if d.name(uint32(list[j])) == d.name(uint32(e)) {
					return duplicate(uint32(e), uint32(list[j]))
				}
			}
			s.place(e, uint32(e))
		}
	}
	return nil
}

func duplicate(id, other uint32) error {
	return fmt.Errorf("topic %d has the name of topic %d", id, other)
}

// resize replaces the slots of a shard so that n ids fill about half of them, and all ids of d fit.
func (x *index) resize(s *shard, n int, d *dictionary) {
	slots := newSlots(n*s.spread/256+2, d.bound.Load())
	if old := s.slots.Load(); old != nil {
		var buffer [namesAtOnce]uint32
		for part := range slices.Chunk(old.list, len(buffer)) {
			ids := buffer[:0]
			for i := range part {
				if v := part[i].Load(); v != empty && v != vacated {
					ids = append(ids, old.id(v))
				}
			}

			d.prefetch(ids)
			for _, id := range ids {
				slots.put(x.hash(d.name(id)), id)
			}
		}
	}

	s.used = s.count
	s.slots.Store(slots)
}
