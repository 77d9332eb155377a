package tip

import (
	"chorale/internal/message"
	"chorale/internal/topic"
)

// Reader returns the selected messages in order. It is not safe for concurrent use. It needs no Close.
//
// It knows its place both as a seq and as a position, which is an address in the ring. Each step either scans one chunk
// of the ring, or delivers from a window: a list of the positions of selected records, found in the indexes or chains.
// The writer doesn't know about a reader between two steps, so the next message may have been evicted by then.
type Reader struct {
	tip     *Tip
	gen     *generation
	sel     *topic.Selection
	watcher *Watcher // see Use
	method  Method

	scanned uint64 // last seq that was read
	at      uint64 // position of the next record; only valid if placed is true
	placed  bool

	plan     plan
	window   window
	index    *index   // the one in which the cursors are
	cursors  []cursor // for the watcher's filters, or for the selected partitions in the order of their ids
	gathered uint64   // the cursors have passed all index entries before this position

	unchained uint64 // the reader doesn't try the chains before this position
	examined  int    // counts links, index entries and scanned records, for tests
}

// If a reader has more than idleCursors cursors (48 bytes each), it frees them all when it has caught up.
const idleCursors = 1024

// Seek makes the reader continue at seq after+1.
// It keeps the current window if that seq lies ahead in it. It also moves to the tip's current generation: after the
// tip's contents were replaced, reads return ErrEvicted until the next Seek.
func (r *Reader) Seek(after uint64) {
	g := r.tip.current.Load()
	if after < r.scanned || after >= r.window.seq || r.gen != g {
		r.window.end()
	}

	r.scanned = after
	r.placed = false
	if r.gen != g {
		r.gen = g
		r.index = nil
		r.cursors = nil
		r.gathered = 0
		r.unchained = 0
	}
}

// Method is how a reader finds its messages.
type Method uint8

const (
	Planned Method = iota // choose the cheaper method for each window
	Linear                // read all records
	Indexed               // use the partition indexes
	Chained               // follow the chains of the topics, if the indexes have other topics too
)

// Force selects a method, for tests and measurements. It has no effect if all ordinary topics are selected.
func (r *Reader) Force(m Method) { r.method = m }

// output collects the result of a Read.
type output struct {
	dst   []byte
	room  int // bytes that may still be added
	count int
}

func (o *output) add(records []byte, count int) {
	o.dst = append(o.dst, records...)
	o.room -= len(records)
	o.count += count
}

// Read appends padded records to dst until it reaches the head or the byte limit. The first record is appended even if
// it exceeds the limit. Read never blocks.
//
// After ErrEvicted, the records and the Progress are still valid. The caller must continue in the files, and call Seek
// before it uses this reader again.
func (r *Reader) Read(dst []byte, limit int) ([]byte, message.Progress, error) {
	out := output{dst: dst, room: limit}
	more, err := true, error(nil)
	for more && err == nil {
		// The writer can't reuse evicted memory during a step. So leave after each one, even if the read goes on.
		side := r.gen.grace.enter()
		more, err = r.step(&out)
		r.gen.grace.leave(side)
	}
	return out.dst, message.Progress{Count: out.count, Scanned: r.scanned}, err
}

// step reads one window or one chunk. It reports whether there may be more to read.
func (r *Reader) step(out *output) (more bool, err error) {
	if r.gen.replaced.Load() {
		return false, ErrEvicted
	}
	if r.placed && r.window.pending() {
		return r.deliver(out), nil
	}

	head, end := r.gen.head()
	if !r.placed || r.at < r.gen.firstPosition.Load() {
		if err := r.place(head, end); err != nil || !r.placed {
			return false, err
		}
	}
	if r.window.resume(r.at) {
		return r.deliver(out), nil
	}

	if r.at == end { // caught up
		if len(r.cursors) > idleCursors {
			r.cursors = nil
			r.gathered = 0
		}
		return false, nil
	}

	// If gathering meets an eviction, the next step reports it, or uses another method.
	all := r.sel.Filters().AllOrdinary()
	switch {
	case all: // needs no index
	case r.matched(head):
		return !r.gatherMatches(head, end) || r.deliver(out), nil
	case r.tooManyPartitions(head):
		if r.follow(head, end, int(head-r.scanned)) {
			return r.deliver(out), nil
		}
	case r.indexed(head, end):
		return !r.gatherPartitions(head, end) || r.deliver(out), nil
	}

	c := r.gen.ring.chunk(r.at >> r.gen.ring.shift)
	if c == nil {
		return true, nil // the chunk was just evicted; the next step returns ErrEvicted
	}
	if all {
		return r.readOrdinary(c, head, end, out), nil
	}
	return r.scan(c, end, out), nil
}

// place finds the position of the next message. r.placed stays false if the reader is ahead of the tip.
func (r *Reader) place(head, end uint64) error {
	ring := &r.gen.ring
	r.placed = false
	want := r.scanned + 1
	if want > head {
		r.at = end
		r.placed = want == head+1
		return r.evicted()
	}

	// Search for the last chunk that begins at or before the wanted seq.
	lo, hi := r.gen.firstPosition.Load()>>ring.shift, (end-1)>>ring.shift
	if lo > hi { // all chunks up to end were evicted; after a Reset, newer chunks may reuse their seqs
		return r.evicted()
	}
	for lo < hi {
		mid := (lo + hi + 1) / 2
		if c := ring.chunk(mid); c == nil || c.first <= want {
			lo = mid
		} else {
			hi = mid - 1
		}
	}
	c := ring.chunk(lo)
	if c == nil || c.first > want {
		return r.evicted()
	}

	// The chunk has the offset of every markEvery-th record. Walk forward from the nearest one.
	n := want - c.first
	off := int(c.marks[n/markEvery]) * unitBytes
	for range n % markEvery {
		off += c.stride(off)
	}
	r.at = c.number<<ring.shift + uint64(off/unitBytes)
	r.placed = true
	return nil
}

// evicted returns ErrEvicted if the next message was evicted.
func (r *Reader) evicted() error {
	if r.scanned+1 < r.gen.firstSeq.Load() {
		return ErrEvicted
	}
	return nil
}

// moveTo moves the reader to a byte offset in c. At the end of a finished chunk, it moves on to the next chunk.
func (r *Reader) moveTo(c *chunk, off int, end uint64) {
	ring := &r.gen.ring
	r.at = c.number<<ring.shift + uint64(off/unitBytes)
	if end>>ring.shift > c.number && off == c.used {
		r.at = (c.number + 1) << ring.shift
	}
}
