package tip

import (
	"encoding/binary"
	"sort"
	"unsafe"

	"chorale/internal/memory"
	"chorale/internal/message"
)

// This file reads a chunk of the ring from front to back, without the indexes. A Reader does that if it wants most of
// the messages. A reader of all ordinary topics needs no filter, except to leave out reserved topics. So a chunk has a
// mark (a saved offset) every markEvery records, and a bit that says whether a reserved record is among those. A
// stretch is a series of marks with the same bit.
//
// head is the newest published seq, and end is the position after it. A position counts units of 8 bytes, and its bits
// above ring.shift are the chunk's number. r.at is the reader's next position, and r.scanned the last seq it passed.

// scanAhead is how many bytes ahead a scan prefetches.
const scanAhead = 4 << 10

// scan reads the records of c, starting at the reader's position, and copies the selected ones. It reports
// whether there may be more to read.
func (r *Reader) scan(c *chunk, end uint64, out *output) (more bool) {
	start := c.number << r.gen.ring.shift
	first, stop := int(r.at-start)*unitBytes, r.gen.ring.end(c, end)
	buf := c.buf[:stop]
	ahead := uintptr(unsafe.Pointer(unsafe.SliceData(buf))) + scanAhead

	// buf[run:off] holds selected records that weren't copied yet. The variable wanted counts them.
	run := first
	off := first
	passed := uint64(0)
	wanted := 0
	had := out.count
	full := false

	for off < len(buf) {
		lead := binary.LittleEndian.Uint64(buf[off:]) // size and topic
		stride := message.Stride(int(uint32(lead)))
		memory.PrefetchBytes(ahead+uintptr(off), stride)

		if r.sel.Match(uint32(lead >> 32)) {
			// The first record of a read may exceed the limit. Otherwise a large one could never be read.
			if off+stride-run > out.room && (off > run || out.count > 0) {
				full = true
				break
			}
			wanted++
		} else {
			if run < off {
				out.add(buf[run:off], wanted)
				wanted = 0
			}
			run = off + stride
		}
		off += stride
		passed++
	}

	out.add(buf[run:off], wanted)
	r.scanned += passed
	r.examined += int(passed)
	r.plan.saw(int(passed), out.count-had)
	r.moveTo(c, off, end)
	return !full
}

// readOrdinary reads one stretch of c for a reader of all ordinary topics. It looks at single records only near
// reserved ones. It reports whether there may be more to read.
func (r *Reader) readOrdinary(c *chunk, head, end uint64, out *output) (more bool) {
	shift := r.gen.ring.shift
	last := head
	if end>>shift > c.number {
		last = c.last
	}

	lastMark := (last - c.first) / markEvery
	reserved, next := c.stretch((r.scanned+1-c.first)/markEvery, lastMark)
	if next <= lastMark {
		last = c.first + next*markEvery - 1
		end = c.number<<shift + uint64(c.marks[next])
	}

	if reserved {
		return r.scan(c, end, out)
	}
	return r.readAll(c, last, end, out)
}

// readAll copies the records of c from the reader's position until the output is full. It doesn't filter them. It
// stops at the position "end", or at the end of c. The record before that has the seq "last". It reports whether there
// may be more to read.
func (r *Reader) readAll(c *chunk, last, end uint64, out *output) (more bool) {
	ring := &r.gen.ring
	off := int(r.at-c.number<<ring.shift) * unitBytes
	stop := ring.end(c, end)

	to, seq := stop, last
	if stop-off > out.room {
		to, seq = c.cut(off, r.scanned, last, out.room)
		if seq == r.scanned && out.count == 0 { // nothing fits, but a read must make progress
			to = off + c.stride(off)
			seq++
		}
	}

	out.add(c.buf[off:to], int(seq-r.scanned))
	r.scanned = seq
	r.moveTo(c, to, end)
	return to == stop
}

// cut returns the end offset and the seq of the last record that fits into c.buf[off:off+room]. prevSeq
// is the seq that precedes the record at off. lastSeq is the newest visible seq in c. Call cut only if the
// records from off up to that seq don't all fit.
func (c *chunk) cut(off int, prevSeq, lastSeq uint64, room int) (to int, seq uint64) {
	limit := off + room
	to, seq = off, prevSeq

	// Skip to the last mark that fits, so that only the records after it must be visited.
	from := (prevSeq+1-c.first)/markEvery + 1
	n := sort.Search(int((lastSeq-c.first)/markEvery-from+1), func(i int) bool {
		return int(c.marks[from+uint64(i)])*unitBytes > limit
	})
	if n > 0 {
		m := from + uint64(n) - 1
		to, seq = int(c.marks[m])*unitBytes, c.first+m*markEvery-1
	}

	for stride := c.stride(to); to+stride <= limit; stride = c.stride(to) {
		to += stride
		seq++
	}
	return to, seq
}
