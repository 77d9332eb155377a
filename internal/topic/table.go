package topic

import (
	"fmt"
	"iter"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Table assigns ids to topics and to their partitions. A new topic gets the lowest free id, so the id of a
// forgotten topic is used again. Only one goroutine may call Intern, InternAt, Forget and Restore. All other
// methods are safe for concurrent use, and never wait for more than a few instructions of the writer. These other
// methods use the current View.
type Table struct {
	view atomic.Pointer[View]

	added    uint64        // counts new topics; only the writer uses it
	unsorted chan struct{} // wakes KeepSorted
	sorting  sync.Mutex    // held during Sort
}

// View is the contents of a table between two calls of Forget. It lets readers use ids without a lock, although ids are
// reused.
//
// The problem: a stored message has only the id of its topic, and readers cache facts by id, such as "7 matches my
// filter". But the cluster forgets a topic whose messages have all expired or were deleted, and gives its id to a new
// topic. That can happen in the middle of a read, and while the old messages are still in memory or in files.
//
// The rule: within a view, an id never changes its meaning. New topics appear in the current view, but Forget leaves
// its names alone, and installs a new view instead. For a message with seq s and topic id i:
//
//	s < First(i)             its topic was forgotten, so the message counts as deleted
//	First(i) <= s <= End()   it belongs to the topic Name(i)
//	s > End()                the reader must drop its caches, and read again with a newer view
//
// The last line takes precedence. A reader checks End after it has read, because the view can end at any moment.
//
// An example: jobs/a has id 7, and messages with the seqs 10 and 20. They expire, and Forget runs at seq 100. At seq
// 105, the new topic pay/b gets id 7.
//
//	           Name(7)   First(7)   End()
//	old view   jobs/a    10         100
//	new view   pay/b     105        none yet
//
// A subscriber of jobs/** with the old view finds message 105, and its cache says that 7 matches. Without End, it would
// receive a message of pay/b, which it may have no right to read. A subscriber of pay/** with the new view finds
// message 20. Without First, it would receive that expired message under the name pay/b.
//
// The technique is read-copy-update (RCU): views share their unchanged pages, and the garbage collector frees a view
// after its last reader. internal/retention/DESIGN.md says why ids are reused, and what that means for files.
type View struct {
	topics     dictionary // entry.value is the id of the topic's partition
	partitions dictionary // entry.value is the partition's number of topics; only the writer uses it
	reserved   idSet      // the topics with reserved names
	disguised  idSet      // those whose names differ from their appearance
	uncomposed *uncomposed
	searches   searches

	end atomic.Uint64
}

// Topic is a topic of a table.
type Topic struct {
	ID    uint32
	Name  string
	First uint64 // seq of its first message
}

// NewTable returns an empty table.
func NewTable() *Table {
	t := &Table{unsorted: make(chan struct{}, 1)}

	v := &View{uncomposed: new(uncomposed)}
	v.topics.index = newIndex()
	v.partitions.index = newIndex()
	v.end.Store(math.MaxUint64)

	t.view.Store(v)
	return t
}

// Unknown is the id that LookupAll returns for topics that don't exist.
const Unknown = ^uint32(0)

// MaxTopics is how many topics a table can hold.
const MaxTopics = math.MaxUint32 - pageLen

// View returns the current view.
func (t *Table) View() *View { return t.view.Load() }

// Intern is InternAt for a table that never forgets a topic.
func (t *Table) Intern(name []byte) (id uint32, fresh bool) { return t.InternAt(name, 1) }

// InternAt returns the id of a topic. If the topic is new, InternAt adds it and records seq as the seq of its first
// message. The name must be valid, and is copied.
func (t *Table) InternAt(name []byte, seq uint64) (id uint32, fresh bool) {
	v := t.View()
	if id, ok := v.Lookup(borrow(name)); ok {
		return id, false
	}

	if id = v.topics.free.Load(); id >= MaxTopics {
		panic(fmt.Sprintf("topic: the table is full with %d topics", id))
	}

	v.add(Topic{id, borrow(name), seq}, nil)

	t.added++
	if t.added%sortAfter == 0 {
		t.wakeSorter()
	}
	return id, true
}

// borrow converts a name without copying it.
func borrow(name []byte) string { return unsafe.String(unsafe.SliceData(name), len(name)) }

// add adds a topic. It adds the topic's partition first, so that a reader that finds the topic also
// finds the partition.
func (v *View) add(t Topic, later *bulk) {
	p, ok := v.partitions.lookup(Partition(t.Name))
	if !ok {
		p = v.partitions.free.Load()
		v.partitions.add(p, Partition(t.Name), t.First, 0, nil)
	}
	v.partitions.entry(p).value++

	if Reserved(t.Name) {
		v.reserved.add(t.ID)
	}
	v.topics.add(t.ID, t.Name, t.First, p, later)
	if appearance(t.Name) != t.Name { // afterwards, because readers of this set look up the name
		v.disguised.add(t.ID)
		v.uncomposed.add(t.Name)
	}
}

// Forget removes topics, and the partitions that have no other topics. The ids must be in use and ascending. The
// current view ends at the given seq, which must be the seq of the newest message. The names stay in memory until the
// next Sort.
func (t *Table) Forget(ids []uint32, seq uint64) { t.replace(t.View().without(ids), seq) }

// Restore removes topics as Forget does, and then adds other topics. The ids of the added topics must be free after the
// removal. Restore copies their names. If a name exists already, Restore returns an error, and the table
// can't be changed any more.
func (t *Table) Restore(forget []uint32, add iter.Seq[Topic], seq uint64) error {
	v := t.View().without(forget)

	later := new(bulk)
	for one := range add {
		if id, ok := v.Lookup(one.Name); ok {
			return duplicate(one.ID, id)
		}
		v.add(one, later)
	}
	if err := v.topics.index.insertAll(later, &v.topics); err != nil {
		return err
	}

	t.replace(v, seq)
	return nil
}

// without returns the next view, which lacks the given topics and the partitions that become empty.
func (v *View) without(ids []uint32) *View {
	var emptied []uint32
	for _, id := range ids {
		p := v.Partition(id)
		e := v.partitions.entry(p)
		e.value--
		if e.value == 0 {
			emptied = append(emptied, p)
		}
		if v.disguised.has(id) {
			v.uncomposed.remove(v.Name(id))
		}
	}
	slices.Sort(emptied)

	next := &View{uncomposed: v.uncomposed}
	next.end.Store(math.MaxUint64)
	next.reserved.fork(&v.reserved, ids)
	next.disguised.fork(&v.disguised, ids)
	next.topics.fork(&v.topics, ids)
	next.partitions.fork(&v.partitions, emptied)
	return next
}

// replace installs a new view, and only then sets the End of the old view. So a reader that sees that the old view has
// ended always finds the new one.
func (t *Table) replace(next *View, seq uint64) {
	t.view.Swap(next).end.Store(seq)
	t.wakeSorter() // the new view has outdated lists or new topics
}

// End returns the last seq for which the view is valid, or math.MaxUint64 while it is the current view. To check that
// the view is valid for some messages, read the messages first and call End afterwards.
func (v *View) End() uint64 { return v.end.Load() }

// Name returns the name of a topic, or "" if the id is free.
func (v *View) Name(id uint32) string { return v.topics.name(id) }

// Reserved reports whether a topic has a reserved name. It is much faster than looking at the name.
func (v *View) Reserved(id uint32) bool { return v.reserved.has(id) }

// First returns the seq of a topic's first message, or Never if the id is free.
func (v *View) First(id uint32) uint64 {
	if e := v.topics.entry(id); e != nil {
		return e.first.Load()
	}
	return Never
}

// Partition returns the partition of a topic, or 0 if the id is free.
func (v *View) Partition(id uint32) uint32 {
	if e := v.topics.entry(id); e != nil {
		return e.value
	}
	return 0
}

// Lookup returns the id of a topic. In an old view, it doesn't find a topic that has been forgotten in the meantime,
// although Name still returns that topic's name.
func (v *View) Lookup(name string) (id uint32, ok bool) { return v.topics.lookup(name) }

// FindPartition returns the id of a partition.
func (v *View) FindPartition(name string) (p uint32, ok bool) { return v.partitions.lookup(name) }

// Len returns a number that is higher than all ids.
func (v *View) Len() uint32 { return v.topics.bound.Load() }

// LookupAll sets ids[i] to the id of names[i], or to Unknown. It is faster than a Lookup for each.
func (v *View) LookupAll(names [][]byte, ids []uint32) {
	for part := range slices.Chunk(names, namesAtOnce) {
		v.topics.lookupAll(part, ids)
		ids = ids[len(part):]
	}
}

// Lookup returns the id of a topic.
func (t *Table) Lookup(name string) (id uint32, ok bool) { return t.View().Lookup(name) }

// Len returns a number that is higher than all ids.
func (t *Table) Len() uint32 { return t.View().Len() }

// Count returns the number of topics.
func (t *Table) Count() uint32 { return t.View().topics.count.Load() }

// Name returns the name of a topic, or "" if the id is free.
func (t *Table) Name(id uint32) string { return t.View().Name(id) }

// Partition returns the partition of a topic, or 0 if the id is free.
func (t *Table) Partition(id uint32) uint32 { return t.View().Partition(id) }

// Partitions returns the number of partitions.
func (t *Table) Partitions() uint32 { return t.View().partitions.count.Load() }

// PartitionName returns the name of a partition, or "" if the id is free.
func (t *Table) PartitionName(p uint32) string { return t.View().partitions.name(p) }
