package tip

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"sync/atomic"

	"chorale/internal/memory"
	"chorale/internal/message"
)

// generation is the contents of a tip: a ring of records, with the indexes and chains that lead to them.
// Tip.ReplaceWith switches the tip to another generation. This type coordinates the one writer with its readers.
//
// The problem: the writer is the goroutine that applies Raft entries. If readers held a lock while they copied, one
// descheduled reader would delay every publisher. But without a lock, a reader could see half of a record, miss evicted
// messages without noticing, or copy memory that the writer is reusing. One rule prevents each of these:
//
//  1. Write, then publish. The writer finishes records, links and index entries before it advances the head. Readers
//     return nothing after the head, and a published record never changes.
//  2. Announce, then evict. The writer advances firstPosition and firstSeq, then removes the chunk, and then its index
//     blocks. Positions are never reused. So a reader that misses something can always see that it is too far behind.
//  3. Reuse only after a grace period. Evicted memory stays unchanged until all readers that could have seen it have
//     finished their step. Until then, the writer takes other memory instead of waiting.
//
// For example, chunk 7 has the seqs 700 to 799, and a reader is copying 750. The writer needs space, so it sets
// firstSeq to 800 and removes chunk 7. The reader still copies intact bytes, say up to 760, where its buffer is full.
// Its next read needs 761, which is below 800. It returns ErrEvicted, and the caller continues in the files.
//
// Rules 1 and 3 are those of read-copy-update (RCU); see McKenney and Slingwine, "Read-Copy Update: Using Execution
// History to Solve Concurrency Problems", 1998.
type generation struct {
	ring    ring
	index   index // by partition
	filters filterIndexes
	pool    pool // of both kinds of indexes
	chains  chains
	grace   grace

	// These fields form a seqlock. The writer stores the newest seq in headBegin, then sets headPosition, then stores the
	// seq again in headEnd. If a reader loads the same seq from both fields, the position belongs to that seq.
	headBegin, headPosition, headEnd atomic.Uint64
	// Position and seq of the oldest message. The writer advances them before it evicts anything. So a reader that can't
	// find a chunk or block always sees that its own position is too old.
	firstPosition, firstSeq atomic.Uint64

	waiters  atomic.Pointer[chan struct{}] // closed by the next publish; nil if nobody waits
	replaced atomic.Bool

	// Accessed only by the writer:
	nextSeq uint64
	// g.young holds the memory evicted since grace.next last succeeded. g.old holds the memory evicted before that.
	young, old garbage
}

func newGeneration(capacity int64) *generation {
	g := &generation{nextSeq: 1}
	g.ring.init(capacity)
	if mapped := g.ring.reserve(); mapped != nil {
		runtime.AddCleanup(g, memory.Unmap, mapped)
	}

	g.pool.sizes = defaultSizes
	g.index.init(byPartition, &g.pool)
	g.filters.init(byFilter, &g.pool)
	g.filters.limit = max(capacity/filterIndexShare, minFilterIndexBytes)
	g.firstSeq.Store(1)
	return g
}

// append adds a record that readers can't see until the next publish.
func (g *generation) append(partition uint32, r message.Record, reserved bool) (position uint64) {
	if r.Seq() != g.nextSeq {
		panic(fmt.Sprintf("tip: append of seq %d, want %d", r.Seq(), g.nextSeq))
	}

	stride := message.Stride(len(r))
	if !g.ring.fits(stride) {
		g.openChunk(stride)
	}

	// The index and the chains note the ring's current position, so they come before the record advances it.
	position = g.ring.position()
	g.index.add(&g.ring, partition, r.Topic(), position)
	g.chains.add(&g.ring, r.Topic(), r.Seq())
	g.ring.put(r, stride)
	if reserved {
		g.ring.cur.noteReserved(r.Seq())
	}
	g.nextSeq++
	return position
}

// openChunk starts a chunk, after evicting as many old ones as necessary.
func (g *generation) openChunk(stride int) {
	g.chains.flush()
	for g.ring.full(max(g.ring.chunkBytes, stride)) {
		g.evict()
	}
	g.recycle()
	g.ring.open(stride, g.nextSeq)
}

// evict removes the oldest chunk, and the index blocks whose last message is in it.
func (g *generation) evict() {
	number := g.ring.oldest
	seq := g.nextSeq
	if number+1 < g.ring.next {
		seq = g.ring.slot(number + 1).Load().first
	}

	if g.filters.first.Load()>>g.ring.shift == number {
		g.evictMatches(math.MaxUint64)
	}
	g.firstPosition.Store((number + 1) << g.ring.shift)
	g.firstSeq.Store(seq)

	c := g.ring.drop()
	g.index.evict(&g.ring, c, &g.young.blocks)
	if len(c.buf) == g.ring.chunkBytes {
		g.young.chunks = append(g.young.chunks, c)
	}
}

// recycle makes evicted memory available again once no reader can see it any more.
func (g *generation) recycle() {
	// Memory is safe after two switches of the grace period: the first makes young garbage old, and the second frees it.
	for range 2 {
		if !g.grace.next() {
			break
		}

		g.pool.give(g.old.blocks)
		for _, c := range g.old.chunks {
			g.ring.keep(c)
		}
		clear(g.old.chunks)
		g.old, g.young = g.young, garbage{chunks: g.old.chunks[:0]}
	}

	g.pool.trim()
}

func (g *generation) publish() {
	if g.nextSeq-1 == g.headEnd.Load() {
		return
	}

	g.chains.flush()
	g.index.publish()
	g.filters.publish()
	g.setHead(g.nextSeq-1, g.ring.position())
	g.wake()
}

func (g *generation) setHead(seq, position uint64) {
	g.headBegin.Store(seq)
	g.headPosition.Store(position)
	g.headEnd.Store(seq)
}

// head returns the newest published seq and the position after its record.
func (g *generation) head() (seq, position uint64) {
	for {
		seq = g.headEnd.Load()
		position = g.headPosition.Load()
		if g.headBegin.Load() == seq {
			return seq, position
		}
	}
}

// reset evicts all messages. The next one must have the given seq.
func (g *generation) reset(next uint64) {
	g.chains.flush()
	for g.ring.oldest < g.ring.next {
		g.evict()
	}
	g.recycle()

	// Skip a chunk number, so that a position from before the reset can never equal the position of the new head.
	g.ring.next++
	g.ring.oldest++

	g.filters.first.Store(g.ring.position())
	g.firstPosition.Store(g.ring.position())
	g.firstSeq.Store(next)
	g.nextSeq = next
	g.index.publish()
	g.setHead(next-1, g.ring.position())
	g.wake()
}

func (g *generation) wake() {
	if g.waiters.Load() != nil {
		close(*g.waiters.Swap(nil))
	}
}

// wait blocks until the head may have passed the given seq, or until the generation is replaced. It can return early.
func (g *generation) wait(ctx context.Context, after uint64) error {
	w := g.waiters.Load()
	if w == nil {
		c := make(chan struct{})
		w = &c
		if !g.waiters.CompareAndSwap(nil, w) {
			return nil
		}
	}

	// No wake-up is lost: Publish and ReplaceWith make their change visible before they look for waiters.
	if g.headEnd.Load() > after || g.replaced.Load() {
		return nil
	}
	select {
	case <-*w:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (g *generation) stats() Stats {
	side := g.grace.enter()
	defer g.grace.leave(side)

	pool := &g.pool
	s := Stats{
		First:      g.firstSeq.Load(),
		Capacity:   g.ring.capacity,
		Blocks:     pool.blocks(pool.used.Load()),
		FreeBlocks: pool.blocks(pool.idle.Load()),
		HighWater:  pool.blocks(pool.high.Load()),
		Partitions: int(g.index.active.Load()),
	}

	head, position := g.head()
	s.Head = head
	for n := g.firstPosition.Load() >> g.ring.shift; n<<g.ring.shift < position; n++ {
		if c := g.ring.chunk(n); c != nil {
			s.Bytes += int64(g.ring.end(c, position))
		}
	}
	return s
}
