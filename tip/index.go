package tip

import (
	"math"
	"sync/atomic"
	"unsafe"
)

// This file has the index of each topic partition, which lets a reader find its messages without scanning the ring. An
// index is a linked list of blocks, oldest first, with one entry per message. The tip's one writer appends entries, and
// removes blocks when the ring evicts their messages. Readers walk the lists at the same time, without a lock.
//
// The filter indexes use the same types. For them, read "filter" where this file says "partition".

// block is a part of a partition's index. The upper 32 bits of an entry are a topic id. The lower 32 bits are the
// position of the message, relative to base. A reader must call grace.enter before it accesses a block, and
// grace.leave afterwards.
type block struct {
	entries []uint64      // of fixed length
	base    uint64        // position of the first message
	number  uint64        // serial number within the partition
	filled  uint32        // entries in use; readers must not read this field until the next block exists
	visible atomic.Uint32 // entries that are published; at most filled
	next    atomic.Pointer[block]

	// version is odd after the block is evicted, and becomes even when the block is reused. A reader compares versions to
	// tell whether a block that it remembers is still valid.
	version atomic.Uint32

	// In block n, prev points to block n-1 and jump points to block n&(n-1). These links lead from the newest block to any
	// other in a logarithmic number of steps. They may point to evicted blocks.
	prev, jump *block

	// Accessed only by the writer:
	owner uint32 // id of the partition
	link  *block // next block in a chunk's list or in a free list
	batch uint64 // last batch that added an entry
}

func (b *block) position(i int) uint64 { return b.base + uint64(uint32(b.entries[i])) }

func (b *block) bytes() int64 { return int64(unsafe.Sizeof(*b)) + 8*int64(len(b.entries)) }

// partition is the index of a topic partition.
type partition struct {
	oldest, newest atomic.Pointer[block] // nil if the partition has no messages in the ring
	blocks         uint64                // number of blocks opened so far; only the writer uses it
}

// seek returns the first entry at or after a position. The block is nil if the index is empty. Call seek between
// grace.enter and grace.leave.
func (p *partition) seek(position uint64) (*block, int) {
	b, oldest := p.newest.Load(), p.oldest.Load()
	if b == nil || oldest == nil || oldest.number > b.number { // the writer can evict b between the two loads
		return nil, 0
	}
	if oldest.base >= position { // readers that catch up usually start at the oldest message
		return oldest, 0
	}

	// Go back to the block that has the position. A jump must neither pass it nor lead to an evicted block.
	for b.base > position && b.number > oldest.number {
		if far := b.number & (b.number - 1); far >= oldest.number && b.jump.base > position {
			b = b.jump
		} else {
			b = b.prev
		}
	}

	lo, hi := 0, int(b.visible.Load())
	for lo < hi {
		mid := int(uint(lo+hi) / 2)
		if b.position(mid) < position {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return b, lo
}

// estimate returns roughly how many messages of the partition are in the ring. If the ring has evicted anything, half
// of the messages in the oldest block are assumed to be evicted.
func (p *partition) estimate(evicted bool) int {
	b, oldest := p.newest.Load(), p.oldest.Load()
	if b == nil || oldest == nil || oldest.number > b.number {
		return 0
	}

	n := int(b.visible.Load())
	if b != oldest {
		n += int(b.number-oldest.number) * len(b.prev.entries)
	}
	if evicted {
		n -= int(oldest.visible.Load()) / 2
	}
	return max(n, 0)
}

const pageLen = 256

// indexPage holds the indexes of pageLen partitions. The page exists only while at least one of these
// partitions has blocks.
type indexPage struct {
	partitions [pageLen]partition
	active     int // number of partitions with blocks; only the writer uses it
}

// indexKind says what the ids of an index stand for.
type indexKind int

const (
	byPartition indexKind = iota
	byFilter
	indexKinds
)

// index holds all indexes of one kind, by id.
type index struct {
	pages  atomic.Pointer[[]atomic.Pointer[indexPage]]
	kind   indexKind
	pool   *pool
	active atomic.Int64 // number of partitions with blocks

	// Accessed only by the writer:
	bytes   int64    // of all blocks
	batch   uint64   // number of the current batch; each Publish ends a batch
	touched []*block // blocks with entries of this batch
}

func (x *index) init(kind indexKind, p *pool) {
	x.batch = 1 // a new block has batch 0, and must count as untouched
	x.kind = kind
	x.pool = p
}

func (x *index) page(id uint32) *indexPage {
	if pages := x.pages.Load(); pages != nil && int(id/pageLen) < len(*pages) {
		return (*pages)[id/pageLen].Load()
	}
	return nil
}

// partition returns the index of a partition. It may return nil if the partition has no messages in the ring. The
// result becomes invalid once all messages of the partition have been evicted.
func (x *index) partition(id uint32) *partition {
	if page := x.page(id); page != nil {
		return &page.partitions[id%pageLen]
	}
	return nil
}

// add adds an entry for a message in the ring. Positions must ascend.
func (x *index) add(r *ring, id, topic uint32, position uint64) {
	p := x.partition(id)
	if p == nil {
		p = x.grow(id)
	}

	// A block also ends when the distance from its base no longer fits into the 32 bits of an entry.
	b := p.newest.Load()
	if b == nil || int(b.filled) == len(b.entries) || position-b.base > math.MaxUint32 {
		b = x.open(r, id, b, position)
	}

	b.entries[b.filled] = uint64(topic)<<32 | (position - b.base)
	b.filled++
	if b.batch != x.batch {
		b.batch = x.batch
		x.touched = append(x.touched, b)
	}
}

// grow adds the page of a partition.
func (x *index) grow(id uint32) *partition {
	var pages []atomic.Pointer[indexPage]
	if old := x.pages.Load(); old != nil {
		pages = *old
	}
	if n := int(id / pageLen); n >= len(pages) {
		more := make([]atomic.Pointer[indexPage], n*5/4+1)
		for i := range pages {
			more[i].Store(pages[i].Load())
		}
		x.pages.Store(&more)
	}

	(*x.pages.Load())[id/pageLen].Store(new(indexPage))
	return x.partition(id)
}

// open appends a block to a partition. last is the newest block so far, or nil if the partition has no blocks.
func (x *index) open(r *ring, id uint32, last *block, base uint64) *block {
	p := x.partition(id)
	b := x.pool.take(x.pool.sizes.of(p.estimate(r.oldest > 0)))
	b.owner = id
	b.base = base
	b.filled = 0
	b.batch = 0
	b.number = p.blocks
	b.prev = last
	b.jump = p.jump(b)
	if b.version.Load()%2 != 0 {
		b.version.Add(1)
	}
	b.visible.Store(0)
	b.next.Store(nil)
	p.blocks++
	x.bytes += b.bytes()

	// Only now may readers reach the block.
	if last == nil {
		x.active.Add(1)
		x.page(id).active++
		p.oldest.Store(b)
	} else {
		last.next.Store(b)
	}
	p.newest.Store(b)

	x.checkWith(r.slot(base>>r.shift).Load(), b)
	return b
}

// checkWith makes index.evict look at a block when a chunk is evicted.
func (x *index) checkWith(c *chunk, b *block) { b.link, c.blocks[x.kind] = c.blocks[x.kind], b }

// jump returns the block that b.jump must point to, or nil if that block was evicted.
func (p *partition) jump(b *block) *block {
	target := b.number & (b.number - 1)
	if b.prev == nil || target < p.oldest.Load().number {
		return nil
	}

	at := b.prev
	for at.number > target {
		at = at.jump
	}
	return at
}

// publish makes the entries of the batch visible.
func (x *index) publish() {
	for _, b := range x.touched {
		b.visible.Store(b.filled)
	}
	clear(x.touched)
	x.touched = x.touched[:0]
	x.batch++
}

// evict goes through c.blocks, the list of index blocks of an evicted chunk. If a block's last message is in
// this chunk, the block moves from the index to the list *out. Otherwise it moves to the list of the chunk that
// holds its last message.
func (x *index) evict(r *ring, c *chunk, out **block) {
	b := c.blocks[x.kind]
	c.blocks[x.kind] = nil
	for b != nil {
		link := b.link
		if last := b.position(int(b.filled)-1) >> r.shift; last > c.number {
			x.checkWith(r.slot(last).Load(), b)
		} else {
			x.remove(b)
			b.link, *out = *out, b
		}
		b = link
	}
}

// remove unlinks a block and all older blocks of its partition. The caller may remove the blocks of
// a chunk in any order.
func (x *index) remove(b *block) {
	b.version.Add(1)
	x.bytes -= b.bytes()

	page := x.page(b.owner)
	if page == nil {
		return
	}
	p := &page.partitions[b.owner%pageLen]
	oldest := p.oldest.Load()
	if oldest == nil || b.number < oldest.number {
		return // it was unlinked together with a newer block
	}

	next := b.next.Load()
	p.oldest.Store(next)
	if next == nil {
		p.newest.Store(nil)
		x.active.Add(-1)
		page.active--
		if page.active == 0 {
			(*x.pages.Load())[b.owner/pageLen].Store(nil)
		}
	}
}
