package scan

import (
	"fmt"
	"math/bits"
	"slices"
	"sync"
	"unsafe"
	"weak"

	"chorale/internal/memory"
	"chorale/internal/message"
	"chorale/segments/format"
)

// window holds the wanted records of consecutive seqs, and their order. A scan adds the records as the files have them,
// by topic, and emits them by seq. To sort them, it moves only their 8-byte refs, whose high bits are the seq.
type window struct {
	chunkBytes int // size of a new chunk, unless a block needs more

	mu     sync.Mutex // guards the next fields while blocks are decoded
	chunks []*chunk
	bytes  int64    // of the records
	refs   []uint64 // of the records: seq << 32 | index in chunks << offsetBits | offset / message.Align
	// stubbed is nil unless some of the records may be stubs; see stubs.go.
	stubbed *stubbed

	next int // index in refs of the next record to emit
}

const (
	offsetBits      = 17
	maxChunkBytes   = message.Align << offsetBits
	leastChunkBytes = 64 << 10 // unless all blocks together are smaller
	// refBytes is the memory that a record takes besides its own bytes.
	refBytes = 8
)

// chunk is a buffer that one goroutine fills with records.
type chunk struct {
	records []byte
	number  int // index in window.chunks
}

// chunks holds unused chunks by size class, so that small scans don't get large buffers.
var chunks [8 * 64]chunkPool

// chunkPool is like a sync.Pool, but doesn't keep its chunks alive. They would count as live memory beyond the Budget,
// and the heap grows in proportion to that.
type chunkPool struct {
	mu     sync.Mutex
	unused []weak.Pointer[chunk]
}

// get returns the chunk that was put last, or nil if all have been collected.
func (p *chunkPool) get() (k *chunk) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for k == nil && len(p.unused) > 0 {
		last := len(p.unused) - 1
		k = p.unused[last].Value()
		p.unused = p.unused[:last]
	}
	return k
}

// peek returns the chunks that the next n calls of get would return. They stay in the pool. Some may be nil.
// A scan holds them while it loads a window, so that the garbage collector doesn't take them first.
func (p *chunkPool) peek(n int) (next []*chunk) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, k := range p.unused[max(len(p.unused)-n, 0):] {
		next = append(next, k.Value())
	}
	return next
}

func (p *chunkPool) put(k *chunk) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unused = append(p.unused, weak.Make(k))
}

// sizeClass returns the index in chunks for a buffer of at least the given size, and the size of such buffers. There
// are four classes for each power of two.
func sizeClass(size int) (class, bytes int) {
	shift := max(bits.Len(uint(size))-3, 12)
	steps := max((size-1)>>shift, 0) + 1
	bytes = steps << shift
	shift = max(bits.Len(uint(bytes))-3, 12) // rounding up may have reached the next power of two
	return 8*shift + bytes>>shift, bytes
}

// newWindow returns an empty window. Of the estimated records, it expects one in e.thinning to be wanted.
func newWindow(e estimate) *window {
	return &window{chunkBytes: int(e.chunkBytes()), refs: make([]uint64, 0, e.records/e.thinning)}
}

// ensureCapacity returns k if it has this many bytes left, or else a new chunk. k may be nil.
func (w *window) ensureCapacity(k *chunk, bytes int) *chunk {
	if k != nil && len(k.records)+bytes <= min(cap(k.records), maxChunkBytes) {
		return k
	}

	class, size := sizeClass(max(w.chunkBytes/bytes, 1) * bytes)
	if k = chunks[class].get(); k == nil {
		k = &chunk{records: make([]byte, 0, size)}
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	k.number = len(w.chunks)
	w.chunks = append(w.chunks, k)
	return k
}

// add adds a padded record, which lies in the unused part of the chunk. seq is relative to the start of the range. The
// caller holds w.mu.
func (w *window) add(k *chunk, seq uint32, padded []byte) {
	at := len(k.records)
	k.records = k.records[:at+len(padded)]
	if &k.records[at] != &padded[0] { // unwanted records before it have left a hole
		copy(k.records[at:], padded)
	}
	w.bytes += int64(len(padded))
	w.refs = append(w.refs, uint64(seq)<<32|uint64(k.number<<offsetBits|at/message.Align))
}

// at returns bytes that begin with a record.
func (w *window) at(ref uint64) []byte {
	return w.chunks[uint32(ref)>>offsetBits].records[ref%(1<<offsetBits)*message.Align:]
}

// prefetch lets the processor load a record that will soon be emitted. A large window doesn't fit into its cache.
func (w *window) prefetch() {
	const recordsAhead, bytes = 16, 192
	if i := w.next + recordsAhead; i < len(w.refs) {
		memory.PrefetchBytes(uintptr(unsafe.Pointer(unsafe.SliceData(w.at(w.refs[i])))), bytes)
	}
}

// memory returns how many bytes the window takes.
func (w *window) memory() int64 {
	n := int64(cap(w.refs)) * refBytes
	if w.stubbed != nil {
		n += int64(cap(w.stubbed.bodies))
	}
	for _, k := range w.chunks {
		n += int64(cap(k.records))
	}
	return n
}

// free puts the chunks back into their pools. The window must not be used afterwards.
func (w *window) free() {
	for _, k := range w.chunks {
		k.records = k.records[:0]
		class, _ := sizeClass(cap(k.records))
		chunks[class].put(k)
	}
}

// denseShare selects the sort algorithm. If at least 1/denseShare of a window's seqs are wanted, filling an array with
// one slot per seq is faster than sortRefs (see BenchmarkOrder).
const denseShare = 16

// order sorts w.refs by seq. All seqs must be in [start, end].
func (w *window) order(start, end uint32) error {
	if slices.IsSorted(w.refs) {
		return nil
	}
	if len(w.refs)*denseShare < int(end-start) {
		sortRefs(w.refs)
		return nil
	}
	return w.orderBySlots(start, end)
}

// orderBySlots sorts in linear time, with one array element per seq. It stores locations plus 1, since 0 means empty.
func (w *window) orderBySlots(start, end uint32) error {
	slots := make([]uint32, int(end-start)+1)
	for _, ref := range w.refs {
		slots[uint32(ref>>32)-start] = uint32(ref) + 1
	}

	n := 0
	for i, offset := range slots {
		if offset > 0 {
			w.refs[n] = (uint64(start)+uint64(i))<<32 | uint64(offset-1)
			n++
		}
	}

	if n != len(w.refs) {
		return fmt.Errorf("%w: %d of %d records have a duplicate seq", format.ErrCorrupt, len(w.refs)-n, len(w.refs))
	}
	return nil
}
