package scan

import (
	"fmt"
	"slices"

	"chorale/segments/format"
)

// window is the memory of a scan.
type window struct {
	buf    []byte
	pieces []piece  // records after the end of the window, for the next one
	refs   []uint64 // wanted records, ascending: seq << 32 | offset in buf / message.Align
	sorted bool     // refs were found in order
	next   int      // index in refs of the next record to emit
	slots  []uint32 // buffer of orderBySlots
	stored []byte   // buffer for stored blocks
	block  []byte   // buffer for the records of a block that isn't cached
}

// piece is a part of buf. Its records are wanted, and ascend.
type piece struct {
	from, to int
	part     uint32 // of the scan
}

// carried returns how many bytes go to the next window.
func (w *window) carried() (n int) {
	for _, p := range w.pieces {
		n += p.to - p.from
	}
	return n
}

// carry copies the pieces of the previous window, and makes room for size more bytes at offset at.
func (w *window) carry(before *window, size int) (at int) {
	need := before.carried() + size
	w.buf = slices.Grow(w.buf[:0], need)[:need]
	for _, p := range before.pieces {
		n := copy(w.buf[at:], before.buf[p.from:p.to])
		p.from, p.to = at, at+n
		w.pieces = append(w.pieces, p)
		at += n
	}
	return at
}

// denseShare decides how to sort. If at least one of denseShare seqs is wanted, an array with a slot for each seq is faster
// than comparing (BenchmarkOrder).
const denseShare = 16

// order sorts the refs of a window from seq start to end.
func (w *window) order(start, end uint32) error {
	if w.sorted {
		return nil
	}
	if len(w.refs)*denseShare < int(end-start) {
		slices.Sort(w.refs)
		return nil
	}
	return w.orderBySlots(start, end)
}

func (w *window) orderBySlots(start, end uint32) error {
	span := int(end-start) + 1
	w.slots = slices.Grow(w.slots[:0], span)[:span]
	clear(w.slots)
	for _, ref := range w.refs {
		w.slots[uint32(ref>>32)-start] = uint32(ref) + 1
	}
	n := 0
	for i, offset := range w.slots {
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
