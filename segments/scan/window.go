package scan

import (
	"fmt"
	"slices"

	"chorale/message"
	"chorale/segments/format"
)

// window holds the records that a scan has loaded, and its reusable buffers.
type window struct {
	buf    []byte
	refs   []uint64 // wanted records, ascending: seq << 32 | offset in buf / message.Align
	next   int      // index in refs of the next record to emit
	slots  []uint32 // buffer for orderBySlots
	stored []byte   // buffer for stored blocks
	block  []byte   // buffer for the records of a block that isn't cached
}

// reset empties the window and makes room for size bytes.
func (w *window) reset(size int) {
	if cap(w.buf) < size {
		w.buf = make([]byte, size+size/8) // the next window is often slightly larger
	}
	w.buf, w.refs, w.next = w.buf[:0], w.refs[:0], 0
}

// add adds a padded record. seq is relative to the start of the range.
func (w *window) add(seq uint32, padded []byte) {
	w.refs = append(w.refs, uint64(seq)<<32|uint64(len(w.buf)/message.Align))
	w.buf = append(w.buf, padded...)
}

// denseShare selects the sort algorithm. If at least 1/denseShare of a window's seqs are wanted, filling an array with one
// slot per seq is faster than a comparison sort (see BenchmarkOrder).
const denseShare = 16

// order sorts w.refs by seq. All seqs must be in [start, end].
func (w *window) order(start, end uint32) error {
	if slices.IsSorted(w.refs) {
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
