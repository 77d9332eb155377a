package tip

import (
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"

	"chorale/internal/memory"
	"chorale/tip/radix"
)

// This file is the first half of a read that uses the indexes. Each selected partition has its own index, but messages
// must come in the order of the stream. So the reader takes a part of the ring (a window), gathers the positions that
// each index has in it, and sorts them. Reader.deliver then copies the records. Positions count units of 8 bytes.
//
// An index is a list of blocks. Each entry has a topic ID in its upper 32 bits, and a position relative to the block's
// base in the lower ones. A block's version grows when it is evicted (to odd) and when it is reused (to even).

// cursor is a reader's position in the index of a partition. The next entry to read is block.entries[i].
type cursor struct {
	partition *partition // reliable while the block is valid; otherwise it may be nil or out of date
	block     *block
	entries   *uint64 // &block.entries[0], for prefetching
	id        uint32
	i         uint32
	version   uint32 // block.version when the cursor was saved
	took      uint16 // roughly how many entries the cursor read in the last window
	covered   bool   // all topics of the partition are selected
}

const (
	// cursorsAhead is the prefetch distance of Reader.gather, in cursors.
	cursorsAhead = 8
	// maxAheadEntries limits how many entries are prefetched per cursor.
	maxAheadEntries = 64
)

// window is the part of the ring that a reader is working on. It lists the selected records in that part.
type window struct {
	lo, hi uint64    // positions
	seq    uint64    // last seq before hi
	units  []uint32  // positions of the selected records relative to lo, ascending
	list   *[]uint32 // pooled backing array of the units slice
	next   int       // units[next] is the next record to deliver
	bytes  int       // estimated size of a record

	// While gathering:
	sorted  bool // the positions found so far are ascending
	entries int  // index entries read so far
}

// Sorters and position lists are pooled, so that an idle reader holds no memory for them.
var (
	sorters = sync.Pool{New: func() any { return new(radix.Sorter) }}
	lists   = sync.Pool{New: func() any { return new([]uint32) }}
)

func (w *window) pending() bool { return w.next < len(w.units) }

func (w *window) begin() {
	if w.list == nil {
		w.list = lists.Get().(*[]uint32)
	}
	w.units = (*w.list)[:0]
	w.next = 0
	w.sorted = true
	w.entries = 0
}

// end discards the rest of the window.
func (w *window) end() {
	if w.list != nil {
		*w.list = w.units
		lists.Put(w.list)
		w.list = nil
		w.units = nil
		w.next = 0
	}
}

// resume skips the records before a position, after a Seek. It reports whether the window has any records left.
func (w *window) resume(position uint64) bool {
	for w.pending() && w.lo+uint64(w.units[w.next]) < position {
		w.next++
	}
	if !w.pending() {
		w.end()
	}
	return w.pending()
}

func (w *window) sort() {
	sorter := sorters.Get().(*radix.Sorter)
	sorter.Sort(w.units, w.hi-w.lo)
	sorters.Put(sorter)
}

// useIndex drops the cursors if they are in another index. If the reader was moved back, it resets them.
func (r *Reader) useIndex(x *index) {
	if r.index != x {
		r.index = x
		r.cursors = nil
	}
	if r.gathered > r.at {
		for i := range r.cursors {
			r.cursors[i].block = nil
		}
	}
}

// updateCursors adds cursors for new partitions.
func (r *Reader) updateCursors() {
	ids := r.sel.Partitions()
	if len(ids) == len(r.cursors) {
		return
	}

	old := r.cursors
	r.cursors = make([]cursor, 0, len(ids))
	for _, id := range ids {
		if len(old) > 0 && old[0].id == id {
			r.cursors = append(r.cursors, old[0])
			old = old[1:]
			continue
		}
		p := r.gen.index.partition(id)
		memory.Prefetch(unsafe.Pointer(p))
		r.cursors = append(r.cursors, cursor{id: id, partition: p, covered: r.sel.PartitionCovered(id)})
	}
}

// gatherPartitions finds the selected records of the next window in the chains or the partition indexes. It returns
// false if a part of the window was evicted meanwhile.
func (r *Reader) gatherPartitions(head, end uint64) bool {
	r.useIndex(&r.gen.index)
	r.updateCursors()
	return r.follow(head, end, r.chainBudget(head)) || r.gather(head, end, &r.gen.firstPosition)
}

// gather fills the next window from the cursors, and sorts it. Their indexes are complete from the position first on.
// It returns false if that has passed the start of the window meanwhile.
func (r *Reader) gather(head, end uint64, first *atomic.Uint64) bool {
	// The window ends at the head or at the start of a chunk, because only there is its last seq known.
	ring, w := &r.gen.ring, &r.window
	w.lo = r.at
	w.hi = end
	w.seq = head
	if last := r.at + max(uint64(r.plan.window), 1<<ring.shift); last < end {
		w.hi = last >> ring.shift << ring.shift
		c := ring.chunk(w.hi >> ring.shift)
		if c == nil {
			return false
		}
		w.seq = c.first - 1
	}

	messages := max(int(w.seq-r.scanned), 1)
	w.begin()
	w.bytes = int(w.hi-w.lo) * unitBytes / messages
	for i := -cursorsAhead; i < len(r.cursors); i++ {
		if i+cursorsAhead < len(r.cursors) {
			r.cursors[i+cursorsAhead].prefetch()
		}
		if i >= 0 {
			r.collect(&r.cursors[i])
		}
	}
	r.gathered = w.hi
	r.examined += w.entries

	// An evicted index block looks like a partition without messages. Without this check, they would be skipped silently.
	if first.Load() > w.lo {
		w.end()
		return false
	}

	if !w.sorted {
		w.sort()
	}
	if r.index.kind == byFilter { // a/*/c and a/b/* both list the messages of a/b/c
		w.units = slices.Compact(w.units)
	}
	for n := w.lo >> ring.shift; n<<ring.shift < w.hi; n++ {
		memory.Prefetch(unsafe.Pointer(ring.slot(n).Load()))
	}
	r.plan.searched(w.hi-w.lo, messages, w.entries, len(w.units))
	return true
}

// prefetch loads the entries that Reader.collect will read into the CPU cache.
func (c *cursor) prefetch() {
	if c.block != nil {
		memory.Prefetch(unsafe.Pointer(c.block))
		memory.PrefetchBytes(uintptr(unsafe.Pointer(c.entries))+8*uintptr(c.i), 8*(1+int(c.took)))
	} else if c.partition != nil {
		if b := c.partition.oldest.Load(); b != nil {
			memory.PrefetchBytes(uintptr(unsafe.Pointer(unsafe.SliceData(b.entries))), 8*maxAheadEntries)
		}
	}
}

// collect adds the selected records of a partition to the window.
func (r *Reader) collect(c *cursor) {
	w := &r.window
	b, i := c.block, int(c.i)
	if b == nil || b.version.Load() != c.version { // the saved block may have been evicted, or even reused
		c.block = nil
		c.partition = r.index.partition(c.id)
		if c.partition == nil {
			return
		}
		b, i = c.partition.seek(w.lo)
	}

	had, entries := len(w.units), w.entries
	for b != nil && b.base < w.hi {
		next, n := b.next.Load(), int(b.visible.Load())
		memory.Prefetch(unsafe.Pointer(next))
		if i < n && b.position(i) < w.lo {
			b, i = c.partition.seek(w.lo) // the cursor is out of date, because the reader has scanned past it
			continue
		}

		if i < n {
			i += r.take(b.entries[i:n], b.base, c.covered)
		}
		if next == nil || i < int(b.filled) {
			break
		}

		b = next
		i = 0
		memory.PrefetchBytes(uintptr(unsafe.Pointer(unsafe.SliceData(b.entries))), 8*len(b.entries))
	}

	// Each partition's positions ascend, so the order can only break where they follow those of the previous one.
	if 0 < had && had < len(w.units) && w.units[had] < w.units[had-1] {
		w.sorted = false
	}
	c.set(b, i)
	c.took = uint16(min(w.entries-entries, maxAheadEntries))
}

// set saves the block and the entry at which the next window starts. It saves nothing if the block has been evicted.
func (c *cursor) set(b *block, i int) {
	c.block = nil
	if b == nil {
		return
	}
	if version := b.version.Load(); version%2 == 0 {
		c.block = b
		c.entries = unsafe.SliceData(b.entries)
		c.version = version
		c.i = uint32(i)
	}
}

// take adds the positions of the selected entries to the window. It stops at the end of the window, and returns how
// many entries it has read, selected or not.
func (r *Reader) take(entries []uint64, base uint64, covered bool) int {
	w := &r.window
	units := w.units
	lo, hi := w.lo, w.hi
	n := 0
	for ; n < len(entries); n++ {
		at := base + uint64(uint32(entries[n]))
		if at >= hi {
			break
		}
		if covered || r.sel.Match(uint32(entries[n]>>32)) {
			units = append(units, uint32(at-lo))
		}
	}

	w.units = units
	w.entries += n
	return n
}
