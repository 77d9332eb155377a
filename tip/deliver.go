package tip

import (
	"encoding/binary"
	"unsafe"

	"chorale/internal/memory"
)

// This file is the second half of a read that uses the indexes or chains. The reader already has a window: a sorted
// list of the positions of its records, in units of 8 bytes from the window's start. It now copies these records out of
// the ring's chunks. They are scattered, so without prefetching it would wait for a cache miss on each.
//
// The writer may evict a chunk during the copy. That is safe, because Reader.Read keeps the grace period from ending.

const (
	// Each record is prefetched twice. The first prefetch loads it into the L2 cache, about aheadBytes ahead of the copy,
	// so that many cache misses overlap. The second loads it into the L1 cache, one group ahead of the copy.
	aheadBytes         = 8 << 10
	minAhead, maxAhead = 8, 48 // records
	// group is the number of records that are prefetched and copied at a time.
	group = 4
	// maxRecordAhead is the maximum number of bytes to prefetch per record.
	maxRecordAhead = 1 << 10
)

// piece is a chunk together with its offset from the start of a window.
type piece struct {
	chunk *chunk
	start uint32 // in 8-byte units; wraps around if the chunk begins before the window
	units uint32 // length
}

func (p *piece) has(unit uint32) bool { return p.chunk != nil && unit-p.start < p.units }

// find sets p to the chunk that contains position lo+unit. p.chunk is nil if that chunk was evicted.
func (p *piece) find(r *ring, lo uint64, unit uint32) {
	number := (lo + uint64(unit)) >> r.shift
	p.chunk = r.chunk(number)
	p.start = uint32(number<<r.shift - lo)
	p.units = 1 << r.shift
}

// deliver copies as many of the window's records as fit into the output. It reports whether there may be more to read.
func (r *Reader) deliver(out *output) (more bool) {
	w, ring := &r.window, &r.gen.ring
	var here piece
	far, near := prefetcher{next: w.next}, prefetcher{next: w.next}

	for w.pending() {
		if unit := w.units[w.next]; !here.has(unit) {
			here.find(ring, w.lo, unit)
			if here.chunk == nil {
				w.end()
				r.placed = false // the next step returns ErrEvicted
				return true
			}
		}

		ahead := min(max(aheadBytes/max(w.bytes, 1), minAhead), maxAhead)
		far.load(ring, w, w.next+group+ahead, memory.PrefetchRecordsL2)
		near.load(ring, w, w.next+2*group, memory.PrefetchRecords)

		// One copy reads from one chunk, so the group ends where the chunk does.
		n := min(len(w.units), w.next+group)
		for !here.has(w.units[n-1]) {
			n--
		}
		took := r.copyRecords(here.chunk, w.units[w.next:n], here.start, out)
		w.next += took
		if w.next < n {
			return false
		}
	}

	w.end()
	r.scanned, r.at = w.seq, w.hi
	return out.room > 0 || out.count == 0
}

// prefetcher prefetches the records of a window. It has already prefetched the records in window.units[:next].
type prefetcher struct {
	next int
	in   piece
}

// load prefetches the records in w.units[p.next:to].
func (p *prefetcher) load(r *ring, w *window, to int, prefetch func(base uintptr, units []uint32, bytes int)) {
	to = min(to, len(w.units))
	for p.next < to {
		if !p.in.has(w.units[p.next]) {
			p.in.find(r, w.lo, w.units[p.next])
			if p.in.chunk == nil {
				return
			}
		}

		n := p.next + 1
		for n < to && p.in.has(w.units[n]) {
			n++
		}
		// base is where the window would begin if all of it were in this chunk. It is only used for prefetching.
		base := uintptr(unsafe.Pointer(unsafe.SliceData(p.in.chunk.buf))) - uintptr(int32(p.in.start))*unitBytes
		prefetch(base, w.units[p.next:n], min(w.bytes, maxRecordAhead))
		p.next = n
	}
}

// copyRecords copies the records at the given positions until the output is full. start is the position of c. All
// positions are relative to the window. Adjacent records are copied together.
func (r *Reader) copyRecords(c *chunk, units []uint32, start uint32, out *output) (took int) {
	from := 0
	to := 0
	room := out.room
	had := len(out.dst)
	count := 0 // of records in c.buf[from:to]

	for _, u := range units {
		at := int(u-start) * unitBytes
		stride := c.stride(at)
		room -= stride
		if room < 0 && out.count+took > 0 { // the first record of a read may exceed the limit
			break
		}

		if at != to {
			out.add(c.buf[from:to], count)
			from = at
			count = 0
		}
		to = at + stride
		count++
		took++
	}
	if took == 0 {
		return 0
	}

	out.add(c.buf[from:to], count)
	r.window.bytes = (len(out.dst) - had) / took
	last := int(units[took-1]-start) * unitBytes
	r.scanned = binary.LittleEndian.Uint64(c.buf[last+8:]) // the record's seq
	return took
}
