package topic

import (
	"fmt"
	"hash/maphash"
	"math"
	"unsafe"
)

// Table assigns ids to topics and to their partitions. Ids start at 0 and have no gaps. One goroutine
// may call Intern and Reserve. All other methods are lock-free and safe for concurrent use.
type Table struct {
	topics     list[entry]
	partitions list[string] // names
	byName     index        // of topics
	byPart     index        // of partitions
	seed       maphash.Seed
	arena      []byte // memory for names
}

type entry struct {
	name      string
	partition uint32
}

func NewTable() *Table {
	t := &Table{seed: maphash.MakeSeed()}
	t.byName.init()
	t.byPart.init()
	return t
}

// Unknown is the id that LookupAll returns for topics that don't exist.
const Unknown = ^uint32(0)

// Intern returns the id of a topic, and adds the topic if it is new. The name must be valid. Intern copies the name.
func (t *Table) Intern(name []byte) (id uint32, fresh bool) {
	hash := maphash.Bytes(t.seed, name)
	if id, ok := t.find(hash, name); ok {
		return id, false
	}
	id = t.topics.len()
	if id == Unknown {
		panic(fmt.Sprintf("topic: the table is full with %d topics", uint32(math.MaxUint32)))
	}
	e := entry{name: t.copyName(name)}
	e.partition = t.internPartition(Partition(e.name))
	// Update the index last, so that a reader that finds the id also finds the entry and the partition.
	t.topics.append(e)
	t.byName.insert(hash, id, t.hash)
	return id, true
}

func (t *Table) internPartition(name string) uint32 {
	if p, ok := t.LookupPartition(name); ok {
		return p
	}
	p := t.partitions.len()
	t.partitions.append(name)
	hash := func(p uint32) uint64 { return maphash.String(t.seed, *t.partitions.at(p)) }
	t.byPart.insert(hash(p), p, hash)
	return p
}

// copyName copies a name into the arena, which saves an allocation per name.
func (t *Table) copyName(name []byte) string {
	const arenaBytes = 64 << 10
	if cap(t.arena)-len(t.arena) < len(name) {
		t.arena = make([]byte, 0, max(arenaBytes, len(name)))
	}
	start := len(t.arena)
	t.arena = append(t.arena, name...)
	return unsafe.String(unsafe.SliceData(t.arena[start:]), len(name))
}

// Reserve prepares the table for n more topics.
func (t *Table) Reserve(n uint32) { t.byName.reserve(t.topics.len(), n, t.hash) }

func (t *Table) hash(id uint32) uint64 { return maphash.String(t.seed, t.topics.at(id).name) }

func (t *Table) find(hash uint64, name []byte) (id uint32, ok bool) {
	return t.byName.find(hash, func(id uint32) bool { return t.topics.at(id).name == string(name) })
}

// Lookup returns the id of a topic.
func (t *Table) Lookup(name string) (id uint32, ok bool) {
	return t.byName.find(maphash.String(t.seed, name), func(id uint32) bool { return t.topics.at(id).name == name })
}

// LookupAll sets ids[i] to the id of names[i], or to Unknown.
//
// In a large table, each step of a lookup is a cache miss. So the first two loops only warm the CPU cache with the slots,
// entries and names of all topics, which lets the misses overlap. The third loop does the real lookups.
func (t *Table) LookupAll(names [][]byte, ids []uint32) {
	slots := *t.byName.slots.Load()
	for i, name := range names {
		ids[i] = slots[maphash.Bytes(t.seed, name)&uint64(len(slots)-1)].Load() - 1
	}
	for i, id := range ids {
		if id != Unknown {
			ids[i] = uint32(t.topics.at(id).name[0])
		}
	}
	for i, name := range names {
		id, ok := t.find(maphash.Bytes(t.seed, name), name)
		if !ok {
			id = Unknown
		}
		ids[i] = id
	}
}

// LookupPartition returns the id of a partition.
func (t *Table) LookupPartition(name string) (p uint32, ok bool) {
	return t.byPart.find(maphash.String(t.seed, name), func(p uint32) bool { return *t.partitions.at(p) == name })
}

// Len returns the number of topics.
func (t *Table) Len() uint32 { return t.topics.len() }

// Name returns the name of a topic. It panics if id is not less than Len.
func (t *Table) Name(id uint32) string { return t.topics.get(id).name }

// Partition returns the partition of a topic.
func (t *Table) Partition(id uint32) uint32 { return t.topics.get(id).partition }

// Partitions returns the number of partitions.
func (t *Table) Partitions() uint32 { return t.partitions.len() }

func (t *Table) PartitionName(p uint32) string { return *t.partitions.get(p) }
