package tip

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"sync/atomic"

	"chorale/internal/memory"
	"chorale/internal/message"
)

// This file stores the tip's records, in the order of the stream. The ring consists of numbered chunks, and is evicted
// one chunk at a time. One goroutine writes. Readers take no lock, and read only up to the head, which is the end of
// the published records. A record's stride is its size with padding.

// A position is the address of a record, in units of 8 bytes. Positions are never reused. The upper bits of a position
// are the number of its chunk.
const unitBytes = message.Align

const (
	minChunkBytes = 64 << 10
	maxChunkBytes = 4 << 20
	// markEvery is the number of records between marks (saved offsets). To find a seq, a reader walks forward from a mark.
	markEvery = 16
	minStride = (message.HeadBytes + 1 + message.Align - 1) &^ (message.Align - 1)
	// spareChunks is the number of extra chunks that are reserved for the writer. It needs them when it can't reuse
	// evicted chunks yet, because readers may still be reading those. Any further chunks come from the Go heap, which is
	// slower because Go zeroes them.
	spareChunks = 32
	// MinMappedBytes is the smallest ring that is kept outside the Go heap.
	MinMappedBytes = 16 * memory.HugePage
)

// chunk is a part of the ring. Records never span chunks: an oversized record gets a larger chunk of its own.
type chunk struct {
	number uint64
	first  uint64 // seq of the first record
	buf    []byte

	// c.used is the end offset of the last record, and c.last is that record's seq. The writer sets both when the chunk is
	// finished. Readers don't use them until the head has moved past the chunk.
	used int
	last uint64

	marks []uint32    // marks[i] is where record first+i*markEvery begins, in units
	links []*linkPage // by seq-first; a page is nil until it is needed
	// Bit i is set if a record between marks i and i+1 has a reserved topic.
	// A reader of all ordinary topics copies the other records in bulk, without looking at each.
	reserved []atomic.Uint64

	heap   bool               // buf is on the Go heap
	blocks [indexKinds]*block // writer only: index blocks to check when this chunk is evicted
}

// stride returns the size of the padded record at the given byte offset.
func (c *chunk) stride(off int) int {
	return message.Stride(int(binary.LittleEndian.Uint32(c.buf[off:])))
}

func (c *chunk) noteReserved(seq uint64) {
	mark := (seq - c.first) / markEvery
	c.reserved[mark/64].Or(1 << (mark % 64))
}

// stretch returns the bit of c.reserved for a mark, and the next mark whose bit differs. If there is none up to the
// mark "last", it returns a higher one.
func (c *chunk) stretch(mark, last uint64) (reserved bool, next uint64) {
	reserved = c.reserved[mark/64].Load()>>(mark%64)&1 != 0
	for next = mark + 1; next <= last; next += 64 - next%64 {
		differ := c.reserved[next/64].Load()
		if reserved {
			differ = ^differ
		}
		if rest := differ >> (next % 64); rest != 0 {
			return reserved, next + uint64(bits.TrailingZeros64(rest))
		}
	}
	return reserved, next
}

// ring is a ring buffer of chunks. Chunk n is in slot n % len(slots). The total size of the chunks stays within the
// capacity, unless the newest record alone is larger.
type ring struct {
	slots      []atomic.Pointer[chunk]
	capacity   int64
	chunkBytes int
	shift      uint // position >> shift is the number of the chunk

	// Accessed only by the writer:
	cur    *chunk // the newest; nil while the ring is empty
	off    int    // end of the last record in cur
	next   uint64 // number of the next chunk
	oldest uint64
	live   int64 // bytes of all chunks in the ring
	spare  []*chunk
	arena  []byte // memory that no chunk uses yet
}

// chunkBytesFor returns a power of two near capacity/64, clamped to the chunk size limits. It never exceeds capacity/8.
func chunkBytesFor(capacity int64) int {
	n := max(minChunkBytes, min(maxChunkBytes, floorPow2(capacity/64)))
	return int(min(n, floorPow2(capacity/8)))
}

func floorPow2(n int64) int64 { return 1 << (bits.Len64(uint64(n)) - 1) }

func (r *ring) init(capacity int64) {
	r.capacity = capacity
	r.chunkBytes = chunkBytesFor(capacity)
	r.shift = uint(bits.TrailingZeros(uint(r.chunkBytes / unitBytes)))
	r.slots = make([]atomic.Pointer[chunk], capacity/int64(r.chunkBytes))
}

// reserve maps the memory of a large ring outside the Go heap. If the ring were on the heap, the garbage collector
// would let garbage grow to the size of the ring. The caller must unmap the result.
func (r *ring) reserve() (mapped []byte) {
	if r.capacity >= MinMappedBytes {
		r.arena, mapped = memory.Map(int64(len(r.slots)+spareChunks) * int64(r.chunkBytes))
	}
	return mapped
}

func (r *ring) slot(number uint64) *atomic.Pointer[chunk] {
	return &r.slots[number%uint64(len(r.slots))]
}

// chunk returns the chunk with this number, or nil if it was evicted. Call it between grace.enter and grace.leave.
func (r *ring) chunk(number uint64) *chunk {
	if c := r.slot(number).Load(); c != nil && c.number == number {
		return c
	}
	return nil
}

// position returns the position that the next record gets if it fits into the current chunk.
func (r *ring) position() uint64 {
	if r.cur == nil {
		return r.next << r.shift
	}
	return r.cur.number<<r.shift + uint64(min(r.off, r.chunkBytes)/unitBytes)
}

// put copies a record into the current chunk, which must have room for it.
func (r *ring) put(rec message.Record, stride int) {
	c := r.cur
	to := c.buf[r.off : r.off+stride]
	binary.LittleEndian.PutUint64(to[stride-unitBytes:], 0) // the padding of a reused chunk has old bytes
	copy(to, rec)

	if n := rec.Seq() - c.first; n%markEvery == 0 {
		c.marks[n/markEvery] = uint32(r.off / unitBytes)
	}

	r.off += stride
	// The position after a full chunk belongs to the next one, so readers will take this chunk for finished.
	if r.off >= r.chunkBytes {
		c.used, c.last = r.off, rec.Seq()
	}
}

// fits reports whether the current chunk has room for a record.
func (r *ring) fits(stride int) bool { return r.cur != nil && r.off+stride <= r.chunkBytes }

// full reports whether the writer must evict a chunk to make room for a new chunk of this size.
func (r *ring) full(size int) bool {
	return r.oldest < r.next && r.live+int64(size) > r.capacity
}

// open adds a chunk that is large enough for its first record, which has the given stride and seq.
func (r *ring) open(stride int, seq uint64) {
	if r.cur != nil && r.cur.used == 0 { // don't overwrite what r.put has set: readers may already be reading it
		r.cur.used, r.cur.last = r.off, seq-1
	}

	c := r.take(max(r.chunkBytes, stride))
	c.number = r.next
	c.first = seq
	c.used = 0
	clear(c.blocks[:])
	clear(c.reserved)

	r.cur = c
	r.off = 0
	r.next++
	r.live += int64(len(c.buf))
	r.slot(c.number).Store(c) // last, because it shows the chunk to readers
}

// take returns a chunk of this size. It prefers a spare one, then the mapped memory, and then the Go heap.
func (r *ring) take(size int) *chunk {
	if n := len(r.spare); size == r.chunkBytes && n > 0 {
		c := r.spare[n-1]
		r.spare = r.spare[:n-1]
		return c
	}

	c := &chunk{marks: make([]uint32, size/minStride/markEvery+1)}
	c.links = make([]*linkPage, r.chunkBytes/minStride/pageLen+1)
	c.reserved = make([]atomic.Uint64, len(c.marks)/64+1)

	if size == r.chunkBytes && len(r.arena) >= size {
		c.buf, r.arena = r.arena[:size:size], r.arena[size:]
	} else {
		c.buf = make([]byte, size)
		c.heap = true
	}
	return c
}

// keep saves an evicted chunk for reuse. The chunk must no longer be visible to any reader.
func (r *ring) keep(c *chunk) {
	if !c.heap || len(r.spare) < spareChunks {
		r.spare = append(r.spare, c)
	}
}

// drop removes the oldest chunk from the ring.
func (r *ring) drop() *chunk {
	slot := r.slot(r.oldest)
	c := slot.Load()
	if c == nil || c.number != r.oldest {
		panic(fmt.Sprintf("tip: the slot of chunk %d has %v", r.oldest, c))
	}

	slot.Store(nil)
	r.oldest++
	r.live -= int64(len(c.buf))
	if c == r.cur {
		r.cur, r.off = nil, 0
	}
	return c
}

// end returns the end of the visible records in c, given the position of the head.
func (r *ring) end(c *chunk, head uint64) int {
	if head>>r.shift > c.number {
		return c.used
	}
	return int(head-c.number<<r.shift) * unitBytes
}
