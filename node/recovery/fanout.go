package recovery

import (
	"slices"
	"time"

	"chorale/internal/idmap"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file does the reading for a shared scan, in which the slots of a consumer group catch up together. A slot is a
// share of the group's topics, and has its own cursor. A fan-out reads the stream once for many slots, and copies each
// record into the bounded queue of its slot:
//
//	                                  ┌─► queue of slot 0 ─► cursor ─► client
//	files or tip ─► fan-out's buffer ─┼─► queue of slot 1 ─► cursor ─► client
//	                                  └─► queue of slot 2 ─► cursor ─► client
//
// A cursor's place in the scan is a sharedReader. Its queue has all records of the slot up to the seq "through". A
// fan-out serves the readers whose queues end at its own position.
//
// A fan-out has no goroutine. A cursor whose queue is empty reads for all, until one of the queues is full. That is the
// backpressure. If a read fails, each cursor that needed it repeats the read alone, and gets the error itself.
//
// For example, three slots are at seq 100, and the cursor of slot 0 reads the records up to 900 into the buffer. Record
// 501 belongs to slot 2, whose queue is full because its client is slow. So the fan-out stops, and all three queues are
// complete up to 500. The rest stays in the buffer, until the next cursor with an empty queue finds room for it.
//
// Each pass has one fan-out, and passes.go decides how long the others wait for slot 2. Unless a function says
// otherwise, its caller holds sharedScan.mu.

const (
	// One call of Next stops filling the queues after it has examined fillBytes.
	fillBytes = 16 << 20
	// It also stops after fillTime. A slow disk can take long for a few bytes, and the client expects a response.
	fillTime = 250 * time.Millisecond
	// Once the queues of a shared scan have maxLargeBytes of records that are too large for them, each cursor reads its
	// own.
	maxLargeBytes = 2 << 20
	// A new fan-out decodes its first blocks again, and looks up its topics. So a fan-out is at least minFanOutAge old
	// before it is replaced only to leave out slots.
	minFanOutAge = 10 * time.Second
	// slotPage is the number of topics in a page of sharedScan.slotOf.
	slotPage = 256
)

// A fan-out reads fanOutBytes at a time. Only tests change it.
var fanOutBytes = 128 << 10

// slotPages limits sharedScan.slotOf.
var slotPages = idmap.Limits{Soft: 512, Hard: 6144}

// fanOut reads several slots at once, and distributes the records to the readers whose positions it passes.
type fanOut struct {
	slots  topic.SlotSet
	opened time.Time
	began  uint64        // pos at that time
	pos    uint64        // the last seq that was distributed
	bytes  int64         // its memory after the last read
	loaded uint64        // Cursor.Loaded after the last read
	readBy *sharedReader // the one that is reading, or nil; only its goroutine may use the fields below

	cursor       *Cursor
	buffer, rest []byte // rest has the records between pos and the position of the cursor
}

// serves reports whether the fan-out continues exactly where the reader's queue ends.
func (f *fanOut) serves(r *sharedReader) bool { return f.pos == r.through && f.slots.Has(r.number) }

// suits reports whether the pass whose rearmost reader is last can go on with the fan-out. It needs a new one if it has
// gone back for a reader, or if the fan-out decodes the topics of slots that have left.
func (f *fanOut) suits(last *sharedReader, now time.Time) bool {
	var inPass topic.SlotSet
	for _, r := range last.pass.readers {
		inPass.Add(r.number)
	}
	return f.serves(last) && (inPass.Covers(f.slots) || now.Sub(f.opened) < minFanOutAge)
}

// openFanOut gives a new fan-out to the pass whose rearmost reader is last. It leaves out the slots that are more than
// a quarter of the remaining way ahead, whose topics it would long decode in vain. They get a new fan-out when the pass
// reaches them.
func (r *sharedReader) openFanOut(last *sharedReader, now time.Time) *fanOut {
	c := r.owner.cursor
	f := &fanOut{opened: now, began: last.through, pos: last.through}
	s := last.sharedScan
	reach := last.through + uint64(max(last.lag(), 0))/4
	for _, o := range last.pass.readers {
		if o.through <= reach {
			f.slots.Add(o.number)
		}
	}

	source := c.source
	source.Owner = segments.Owner{Tenant: source.Owner.Tenant, Yield: func() error {
		_ = f.readBy.owner.cursor.source.yield() // the others need this read, even if that cursor has been canceled
		return nil
	}}

	filters := c.filters.InSlot(f.slots.Union(s.slots, s.keyLevels))
	f.cursor = &Cursor{source: source, filters: filters, sel: c.sel.View().Select(filters), pos: f.pos, reader: noReader{}}
	s.retireFanOut(last.pass)
	last.pass.fanOut = f
	return f
}

func (s *sharedScan) retireFanOut(p *pass) {
	if p.fanOut != nil {
		s.retired = append(s.retired, p.fanOut)
		p.fanOut = nil
	}
}

// closeRetiredFanOuts closes those that no cursor is reading, and accounts for the memory of the passes. The caller
// doesn't hold the lock.
func (r *sharedReader) closeRetiredFanOuts() {
	s := r.sharedScan
	s.mu.Lock()
	var unused []*fanOut
	s.retired = slices.DeleteFunc(s.retired, func(f *fanOut) bool {
		if f.readBy == nil {
			unused = append(unused, f)
		}
		return f.readBy == nil
	})
	s.count()
	s.mu.Unlock()

	for _, f := range unused {
		f.cursor.Close()
	}
}

// readUnlocked reserves a fan-out for this reader, and releases the shared scan's lock while it calls use. What the
// fan-out examines meanwhile counts for this reader.
func (r *sharedReader) readUnlocked(f *fanOut, use func() error) error {
	p, began, before := r.pass, r.now(), f.cursor.examined
	f.readBy = r
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		f.readBy = nil
		f.bytes = int64(cap(f.buffer)) + f.cursor.Bytes()
		f.loaded = f.cursor.Loaded()
		p.reading += r.now().Sub(began)
		r.examined += f.cursor.examined - before
		r.account.add(before - f.cursor.examined)
	}()
	return use()
}

// fill reads from a fan-out until a queue is full, or the fan-out has to stop.
func (r *sharedReader) fill(f *fanOut) {
	s, p := r.sharedScan, r.pass
	before := f.cursor.examined
	deadline := s.now().Add(fillTime)

	var err error
	for more := true; more && err == nil && f.cursor.examined-before < fillBytes; {
		if f.pos == f.cursor.pos {
			err = r.readUnlocked(f, f.read)
		}
		if p.fanOut != f { // the pass has merged with another one during the read
			return
		}
		distributedAll := f.pos < f.cursor.pos && s.distribute(f, r)
		more = distributedAll && f.pos < r.tip.Head() && s.now().Before(deadline)
	}

	// Wake the cursors that have something to do now, and one more that can continue the reading.
	for _, o := range slices.Clone(p.readers) {
		if err != nil && f.serves(o) {
			s.displace(o)
		}
		if o.waitsForWake && (len(o.queue) > 0 || o.failed() || o.full) {
			o.wake.Notify()
		}
	}
	p.wakeNext()
}

// read refills the buffer. Only the reader in f.readBy calls it, without the lock.
func (f *fanOut) read() (err error) {
	if cap(f.buffer) > 2*fanOutBytes && len(f.buffer) <= fanOutBytes { // the large records have ended
		f.buffer = nil
	}
	f.buffer, _, err = f.cursor.read(f.buffer[:0], fanOutBytes)
	f.rest = f.buffer
	return err
}

// distribute moves what a fan-out has read into the queues of the pass of reader, which belongs to the calling cursor.
// It returns false if it stops at a full queue.
func (s *sharedScan) distribute(f *fanOut, reader *sharedReader) (more bool) {
	to := f.cursor.pos

	receivers := make([]*sharedReader, 0, topic.MaxSlots)
	// A slot can have several readers. These are linked lists of indexes in receivers, plus one.
	var first [topic.MaxSlots + 1]int
	next := make([]int, 0, topic.MaxSlots)
	for _, o := range reader.pass.readers {
		if f.pos <= o.through && o.through < to && f.slots.Has(o.number) {
			receivers = append(receivers, o)
			next = append(next, first[o.number])
			first[o.number] = len(receivers)
		}
	}

	for len(f.rest) > 0 && message.Record(f.rest).Seq() <= to {
		record := message.Record(f.rest[:message.Stride(message.Record(f.rest).Size())])
		for i := first[s.slot(record)]; i > 0; i = next[i-1] {
			if !receivers[i-1].add(record, receivers[i-1] == reader) {
				to = record.Seq() - 1
			}
		}
		if record.Seq() <= to {
			f.rest = f.rest[len(record):]
		}
	}

	for _, o := range receivers {
		o.through = max(o.through, to)
	}
	f.pos = to
	return to == f.cursor.pos && len(receivers) > 0
}

// add queues a padded record, unless the reader has passed it. It returns false if there is no room. A record that is
// larger than the queue only goes to a cursor that is waiting for it, not to one whose client is still busy.
func (r *sharedReader) add(record message.Record, reads bool) bool {
	if record.Seq() <= r.through {
		return true
	}

	if len(r.queue)+len(record) > r.capacity {
		waitsForRecord := len(r.queue) == 0 && r.present
		tooManyLarge := !reads && r.largeBytes >= maxLargeBytes // this limit never stops the cursor that is reading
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
func (s *sharedScan) slot(r message.Record) int {
	if r.Seq() > s.view.End() {
		return topic.MaxSlots
	}

	number := r.Topic() / slotPage
	page := s.slotOf.Get(number)
	if page == nil {
		s.slotOf.Add(number, new([slotPage]uint16), slotPages)
		page = s.slotOf.Get(number)
	}

	known := &(*page)[r.Topic()%slotPage]
	if *known == 0 {
		name := s.view.Name(r.Topic())
		if name == "" {
			return topic.MaxSlots
		}
		*known = uint16(topic.SlotOf(name, s.slots, s.keyLevels) + 1)
	}
	return int(*known - 1)
}
