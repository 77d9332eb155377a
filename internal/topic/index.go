package topic

import (
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"sync/atomic"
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
	slots       atomic.Pointer[[]atomic.Uint32] // id+1, empty or vacated; nil before the first id
	count, used int                             // ids, and ids plus vacated slots; only the writer uses these fields
	spread      int                             // slots per 256 ids after a resize
}

// A search stops at an empty slot. So a removed id leaves a vacated slot, or the ids after it couldn't be found.
const empty, vacated = 0, math.MaxUint32

func newIndex() *index {
	x := &index{seed: maphash.MakeSeed()}
	for i := range x.shards {
		x.shards[i].spread = 448 + i/2 // with equal sizes, all shards would be full at the same time
	}
	return x
}

func (x *index) hash(name string) uint64 { return maphash.String(x.seed, name) }

func (x *index) shard(hash uint64) *shard { return &x.shards[uint8(hash)] }

// home returns the slot at which the search for a hash starts.
func home(hash uint64, slots int) int { return int(hash >> 32 * uint64(slots) >> 32) }

// probe visits the slots in the search order for a hash, and returns the first slot for which stop returns true. The
// callback must return true for an empty slot.
func probe(slots []atomic.Uint32, hash uint64, stop func(v uint32) bool) *atomic.Uint32 {
	for i := home(hash, len(slots)); ; i++ {
		if i == len(slots) {
			i = 0
		}
		if stop(slots[i].Load()) {
			return &slots[i]
		}
	}
}

func isEmpty(v uint32) bool { return v == empty }

// find returns the id that has this hash and for which same(id) is true.
func (x *index) find(hash uint64, same func(id uint32) bool) (id uint32, ok bool) {
	if slots := x.shard(hash).slots.Load(); slots != nil {
		probe(*slots, hash, func(v uint32) bool {
			if v != empty && v != vacated && same(v-1) {
				id, ok = v-1, true
			}
			return ok || v == empty
		})
	}
	return id, ok
}

// guess returns the first id that find would try, or a value that isn't an id.
// View.LookupAll uses it to warm the CPU cache before the real lookups.
func (x *index) guess(hash uint64) uint32 {
	if slots := x.shard(hash).slots.Load(); slots != nil {
		return (*slots)[home(hash, len(*slots))].Load() - 1
	}
	return Unknown
}

// insert adds an id. In this method and the following ones, d must have the names of all ids in the index.
func (x *index) insert(name string, id uint32, d *dictionary) {
	hash := x.hash(name)
	s := x.shard(hash)
	if slots := s.slots.Load(); slots == nil || (s.used+1)*4 > len(*slots)*3 {
		x.resize(s, s.count+1, d)
	}
	s.place(hash, id)
}

func (s *shard) place(hash uint64, id uint32) {
	probe(*s.slots.Load(), hash, isEmpty).Store(id + 1)
	s.count++
	s.used++
}

func (x *index) remove(name string, id uint32, d *dictionary) {
	hash := x.hash(name)
	s := x.shard(hash)
	slots := *s.slots.Load()
	probe(slots, hash, func(v uint32) bool { return v == id+1 || v == empty }).Store(vacated)
	s.count--

	if s.count*8 < len(slots) {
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

// resize replaces the slots of a shard so that n ids fill about half of them.
func (x *index) resize(s *shard, n int, d *dictionary) {
	slots := make([]atomic.Uint32, n*s.spread/256+2)
	if old := s.slots.Load(); old != nil {
		for i := range *old {
			if v := (*old)[i].Load(); v != empty && v != vacated {
				probe(slots, x.hash(d.name(v-1)), isEmpty).Store(v)
			}
		}
	}

	s.used = s.count
	s.slots.Store(&slots)
}
