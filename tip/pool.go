package tip

import "sync/atomic"

// This file recycles the blocks that make up the indexes. A block is an array with one entry per message. The
// ring evicts messages as fast as new ones arrive, so the writer can reuse blocks instead of allocating them.
// Readers take no lock, so an evicted block returns to the pool only after a grace period.

// blockEntries is the number of entries in the largest blocks. Smaller blocks are cut from slabs of this size.
const blockEntries = 1024

// sizes defines the block sizes, in entries. A partition with few messages in the ring gets smaller blocks, so that
// 100,000 quiet partitions don't take 8 KiB each.
//
// Tiny blocks aren't pooled. With random topic names, each message gets its own tiny block. If these blocks came from
// slabs, a few long-lived blocks could keep many slabs in memory.
type sizes struct {
	tiny, small, medium, large int
	crowded                    int // number of messages at which a partition gets large blocks
}

var defaultSizes = sizes{tiny: 4, small: 64, medium: 512, large: blockEntries, crowded: 32 * blockEntries}

// of returns the size of the next block for a partition with n messages in the ring.
func (s sizes) of(n int) int {
	switch {
	case n < s.tiny:
		return s.tiny
	case n < s.medium:
		return s.small
	case n < s.crowded:
		return s.medium
	}
	return s.large
}

// pool is the shared pool of blocks for all indexes. Only the writer uses it, but any goroutine may read the
// atomic counters. They count entries, not blocks.
type pool struct {
	sizes                sizes
	small, medium, large freeList
	used, idle, high     atomic.Int64 // taken, in the free lists, and the highest value of used
}

type freeList struct {
	first *block
	n     int
}

func (f *freeList) push(b *block) {
	b.link, f.first = f.first, b
	f.n++
}

func (f *freeList) pop() *block {
	b := f.first
	f.first = b.link
	b.link = nil
	f.n--
	return b
}

func (l *pool) list(size int) *freeList {
	switch size {
	case l.sizes.small:
		return &l.small
	case l.sizes.medium:
		return &l.medium
	}
	return &l.large
}

// take returns a block with this number of entries.
func (l *pool) take(size int) *block {
	if used := l.used.Add(int64(size)); used > l.high.Load() {
		l.high.Store(used)
	}
	if size == l.sizes.tiny {
		return &block{entries: make([]uint64, size)}
	}

	f := l.list(size)
	if f.n == 0 {
		slab := make([]uint64, l.sizes.large)
		blocks := make([]block, len(slab)/size)
		for i := range blocks {
			blocks[i].entries = slab[i*size : (i+1)*size : (i+1)*size]
			f.push(&blocks[i])
		}
		l.idle.Add(int64(len(slab)))
	}

	l.idle.Add(-int64(size))
	return f.pop()
}

// give puts a linked list of blocks back into the pool. The blocks must no longer be visible to any reader.
func (l *pool) give(b *block) {
	for b != nil {
		next, size := b.link, len(b.entries)

		// Clear the links. Blocks are allocated in groups, and a group stays in memory while any of its blocks is in use. If
		// an unused block kept its links, they would keep other groups in memory too.
		b.prev = nil
		b.jump = nil
		b.link = nil
		b.next.Store(nil)

		l.used.Add(-int64(size))
		if size != l.sizes.tiny {
			l.list(size).push(b)
			l.idle.Add(int64(size))
		}
		b = next
	}
}

// trim releases 1/64 of the free blocks to the garbage collector if more than half of the pool is free. It runs for
// each new chunk, so surplus memory is freed after the ring has wrapped around a few times.
func (l *pool) trim() {
	const minIdle = 64 * blockEntries
	if l.idle.Load() <= max(l.used.Load(), minIdle) {
		return
	}

	for _, f := range []*freeList{&l.small, &l.medium, &l.large} {
		for range f.n / 64 {
			l.idle.Add(-int64(len(f.pop().entries)))
		}
	}
}

// blocks returns how many large blocks are needed to hold this many entries.
func (l *pool) blocks(entries int64) int {
	return int((entries + int64(l.sizes.large) - 1) / int64(l.sizes.large))
}
