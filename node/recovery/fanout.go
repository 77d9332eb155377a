package recovery

import (
	"math"
	"slices"
	"time"

	"chorale/internal/idmap"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file does the reading for a shared scan, in which the slots of a group catch up together. Each slot's cursor has
// a sharedReader with a bounded queue. A fan-out reads the stream once, and deals each record into the queue of its
// slot. A full queue stops the fan-out, which is the backpressure.
//
// A fan-out has no goroutine. A cursor whose queue is empty becomes its driver, and reads for all. Unless a function
// says otherwise, its caller holds sharedScan.mu.
//
// A reader's queue has all records of its slot up to the seq "through". A reader is away while its client takes the
// messages. If it has failed, its cursor repeats the read alone, and gets the error itself.

const (
	// A fan-out reads fanOutBytes at a time. One call of Next stops filling the queues after it has examined fillBytes.
	fanOutBytes, fillBytes = 128 << 10, 16 << 20
	// It also stops after fillTime. A slow disk can take long for a few bytes, and the client expects a response.
	fillTime = 250 * time.Millisecond
	// Once the queues of a shared scan have maxLargeBytes of records that are too large for them, each cursor reads its
	// own.
	maxLargeBytes = 2 << 20
	// slotPage is the number of topics in a page of sharedScan.slotOf.
	slotPage = 256
)

// slotPages limits sharedScan.slotOf.
var slotPages = idmap.Limits{Soft: 512, Hard: 6144}

// fanOut reads several slots at once, and deals the records to the readers whose positions it passes.
type fanOut struct {
	slots  topic.SlotSet
	pos    uint64  // the last seq that was dealt
	bytes  int64   // its memory after the last read
	driver *Cursor // if not nil, only its goroutine may use the fields below

	cursor       *Cursor
	paid         int64  // the part of cursor.examined that readers have counted
	buffer, rest []byte // rest has the records between pos and the position of the cursor
}

// serves reports whether the fan-out continues exactly where the reader's queue ends.
func (f *fanOut) serves(r *sharedReader) bool {
	return f.pos == r.through && f.slots.Has(r.number) && !r.failed
}

// openFanOut adds a fan-out for a reader, and for those that keep pace with it. So a slot that is held up reads alone.
func (c *Cursor) openFanOut(last *sharedReader, now time.Time) *fanOut {
	f := &fanOut{pos: last.through}
	v := last.sharedScan
	for _, o := range v.readers {
		if o.waitsFor(last, now) {
			f.slots.Add(o.number)
		}
	}
	if f.slots.Len() > v.slots/2 { // the others cost little, and may still arrive
		for number := range v.slots {
			f.slots.Add(number)
		}
	}

	source := c.source
	source.Owner = segments.Owner{Tenant: source.Owner.Tenant, Yield: func() error {
		_ = f.driver.source.yield() // the other readers still need what the driver reads
		return nil
	}}

	filters := c.filters.InSlot(f.slots.Union(v.slots, v.keyLevels))
	f.cursor = &Cursor{source: source, filters: filters, sel: c.sel.View().Select(filters), pos: f.pos}
	f.cursor.EndAt(v.nextFanOut(f.pos)) // that fan-out will probably replace it
	v.fanOuts = append(v.fanOuts, f)
	return f
}

// nextFanOut returns the lowest position of a fan-out after pos, or math.MaxUint64.
func (v *sharedScan) nextFanOut(pos uint64) uint64 {
	next := uint64(math.MaxUint64)
	for _, f := range v.fanOuts {
		if f.pos > pos {
			next = min(next, f.pos)
		}
	}
	return next
}

// closeUnusedFanOuts closes the fan-outs that no reader needs, and counts the others. The caller doesn't hold the lock.
func (v *sharedScan) closeUnusedFanOuts(payer *Cursor) {
	var unused []*fanOut
	v.mu.Lock()
	for i := len(v.fanOuts) - 1; i >= 0; i-- {
		f := v.fanOuts[i]
		replaces := func(o *fanOut) bool { return o != f && o.pos == f.pos && o.slots.Covers(f.slots) }
		if f.driver == nil && (!slices.ContainsFunc(v.readers, f.serves) || slices.ContainsFunc(v.fanOuts, replaces)) {
			unused = append(unused, f)
			v.fanOuts = slices.Delete(v.fanOuts, i, i+1)
		}
	}
	v.count()
	v.mu.Unlock()

	for _, f := range unused {
		payer.payFor(f)
		f.cursor.Close()
	}
}

// payFor counts what a fan-out has examined, unless another cursor has counted it. A removed fan-out needs no lock.
func (c *Cursor) payFor(f *fanOut) {
	c.examined += f.cursor.examined - f.paid
	f.paid = f.cursor.examined
}

// drive reserves a fan-out, and releases the shared scan's lock while it calls use.
func (c *Cursor) drive(f *fanOut, use func() error) error {
	f.driver = c
	c.sharedReader.mu.Unlock()
	defer func() {
		c.sharedReader.mu.Lock()
		f.driver = nil
		f.bytes = int64(cap(f.buffer)) + f.cursor.Bytes()
	}()
	return use()
}

// fill reads from a fan-out until a queue is full, or the fan-out has to stop.
func (c *Cursor) fill(f *fanOut) {
	v := c.sharedReader.sharedScan
	from := f.pos
	before := f.cursor.examined
	deadline := v.now().Add(fillTime)

	var err error
	for more := true; more && err == nil && f.cursor.examined-before < fillBytes; {
		if f.pos == f.cursor.pos {
			err = c.drive(f, f.read)
		}
		more = f.pos < f.cursor.pos && v.deal(f, c.sharedReader) && f.pos < c.source.Tip.Head() && v.now().Before(deadline)
	}

	if f.pos > from || err != nil { // otherwise a read quota could pause the readers until a half-loaded window is lost
		c.payFor(f)
	}

	for _, o := range v.readers {
		o.failed = o.failed || (err != nil && f.serves(o))
		if o.asleep && (len(o.queue) > 0 || o.failed || o.full) {
			o.wake.Notify()
		}
	}
	v.wakeNext(f.pos)
}

// read refills the buffer. Only the driver calls it, without the lock.
func (f *fanOut) read() (err error) {
	if cap(f.buffer) > 2*fanOutBytes && len(f.buffer) <= fanOutBytes { // the large records have ended
		f.buffer = nil
	}
	f.buffer, _, err = f.cursor.read(f.buffer[:0], fanOutBytes)
	f.rest = f.buffer
	return err
}

// deal moves what a fan-out has read into the queues. It returns false if it stops at a full queue, or at another
// fan-out. Fan-outs stop where they meet, so that one can replace the other.
func (v *sharedScan) deal(f *fanOut, reader *sharedReader) (more bool) {
	stop := v.nextFanOut(f.pos)
	to := min(stop, f.cursor.pos)

	takers := make([]*sharedReader, 0, topic.MaxSlots)
	// A slot can have several readers. These are linked lists of indexes in takers, plus one.
	var first [topic.MaxSlots + 1]int
	next := make([]int, 0, topic.MaxSlots)
	for _, o := range v.readers {
		if f.pos <= o.through && o.through < to && f.slots.Has(o.number) && !o.full {
			takers = append(takers, o)
			next = append(next, first[o.number])
			first[o.number] = len(takers)
		}
	}

	for len(f.rest) > 0 && message.Record(f.rest).Seq() <= to {
		record := message.Record(f.rest[:message.Stride(message.Record(f.rest).Size())])
		for i := first[v.slot(record)]; i > 0; i = next[i-1] {
			if !takers[i-1].add(record, takers[i-1] == reader) {
				to, stop = record.Seq()-1, record.Seq()-1
			}
		}
		if record.Seq() <= to {
			f.rest = f.rest[len(record):]
		}
	}

	for _, o := range takers {
		o.through = max(o.through, to)
	}
	f.pos = to
	return to < stop && len(takers) > 0
}

// add queues a padded record, unless the reader has passed it. It returns false if there is no room. A record that is
// larger than the queue only goes to a cursor that is waiting for it.
func (r *sharedReader) add(record message.Record, reads bool) bool {
	if record.Seq() <= r.through {
		return true
	}

	if len(r.queue)+len(record) > r.capacity {
		waitsForRecord := len(r.queue) == 0 && r.awaySince.IsZero()
		tooManyLarge := !reads && r.largeBytes >= maxLargeBytes // this limit never stops the driver
		if !waitsForRecord || tooManyLarge {
			r.full = true
			return false
		}
		r.largeBytes += len(record)
	} else if r.queue == nil {
		r.queue = make([]byte, 0, r.capacity)
	}

	r.queue = append(r.queue, record...)
	r.through = record.Seq()
	return true
}

// slot returns the number of a record's slot. It is topic.MaxSlots if the topic is forgotten, or if the view has ended.
// In the second case, Cursor.next reads again.
func (v *sharedScan) slot(r message.Record) int {
	if r.Seq() > v.view.End() {
		return topic.MaxSlots
	}

	number := r.Topic() / slotPage
	page := v.slotOf.Get(number)
	if page == nil {
		v.slotOf.Add(number, new([slotPage]uint16), slotPages)
		page = v.slotOf.Get(number)
	}

	known := &(*page)[r.Topic()%slotPage]
	if *known == 0 {
		name := v.view.Name(r.Topic())
		if name == "" {
			return topic.MaxSlots
		}
		*known = uint16(topic.SlotOf(name, v.slots, v.keyLevels) + 1)
	}
	return int(*known - 1)
}
