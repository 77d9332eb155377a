package recovery

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/internal/idmap"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/tip"
)

// This file lets the slots of a group catch up together. Their topics are mixed in the same blocks, so 64 slots that
// read alone would decode each block 64 times. In a shared scan, a fan-out reads once, and distributes the records to
// one bounded queue per slot. After an error, and near the end of the stream, a cursor reads alone.
//
// This file has a cursor's side of that. passes.go decides which slots read together, and fanout.go reads.

const (
	// A cursor in the tip reads alone if it lags by at most nearSeqs, so a live slot never waits for another one.
	nearSeqs = 64 << 10
	// A cursor that a shared scan has refused tries again after retrySeqs.
	retrySeqs = 4 << 20
	// maxSharedReaders limits a shared scan, because each read compares all readers and fan-outs. Further cursors read
	// alone.
	maxSharedReaders = 2 * topic.MaxSlots
	// A fan-out opens when no slot has arrived for gatherWait, because the next slot may have a lower position.
	// In the files, where a second fan-out costs more, each slot of the group adds gatherSlot.
	gatherWait, gatherSlot = 30 * time.Millisecond, 2 * time.Millisecond
	// maxGather limits that wait, in case slots keep arriving.
	maxGather = 2 * time.Second
	// A waiting cursor checks at least once per maxPoll whether it may go ahead of the slots that it waits for.
	maxPoll = 500 * time.Millisecond
)

// Sharing says with which other cursors a cursor shares its reads. The zero value shares none.
type Sharing struct {
	// Key must be comparable. Cursors share if their keys, filters and layouts are equal. A read counts toward the
	// BytesExamined of any one of them.
	Key any
	// AheadBytes is the size of the cursor's queue. Memory counts it. If Memory refuses, the cursor reads alone.
	AheadBytes int
	Memory     Memory
	// Committed returns the slot's committed seq. It must not block. If it is nil, the cursor's caller keeps no messages.
	Committed func() uint64
}

// Memory counts the bytes of one owner. The oldest cursor of a shared scan also pays for what all of them share.
type Memory interface {
	ChargeMemory(bytes int64) error
	Release(bytes int64)
}

// SharedScans holds the shared reads of a node. It is safe for concurrent use.
type SharedScans struct {
	// Now and After must be set. They are like the functions of package time.
	Now   func() time.Time
	After func(time.Duration) <-chan time.Time
	// Busy reports whether recoveries keep queuing for the node. It must be set, and must not block.
	Busy func() bool

	spare allowance

	mu    sync.Mutex
	byKey map[sharedScanKey]*sharedScan
}

type sharedScanKey struct {
	key              any
	filters          string
	slots, keyLevels int
	view             *topic.View
}

// sharedScan is the cursors of one group that are catching up. It has no goroutine: a cursor with an empty queue reads
// for all of them.
type sharedScan struct {
	sharedScanKey
	now   func() time.Time
	busy  func() bool
	began time.Time
	users int // guarded by SharedScans.mu

	mu      sync.Mutex // guards the readers, passes and fan-outs too; never held during a read
	readers []*sharedReader
	passes  []*pass
	retired []*fanOut // no pass uses them, but they aren't closed yet
	account account
	idleAt  time.Time                      // when the node's allowance last paid for an idle slot
	slotOf  idmap.Cache[*[slotPage]uint16] // by topic ID: the slot plus one, or 0
	arrived time.Time                      // of the newest reader
	// largeBytes is the size of the records that didn't fit into their queues.
	largeBytes int
}

// sharer is a cursor that may join shared scans.
type sharer struct {
	Sharing
	all        *SharedScans
	cursor     *Cursor
	aloneUntil uint64 // it joins none before this position
}

// sharedReader is a cursor's place in a shared scan. It implements reader.
type sharedReader struct {
	*sharedScan
	owner    *sharer
	examined int64 // its part of what the fan-outs have examined

	number int // of the slot
	tip    *tip.Tip
	memory Memory
	pays   int64 // bytes; see sharedScan.count
	joined time.Time

	committed func() uint64 // see Sharing
	taken     uint64        // the seq of the last record that the cursor has taken, or 0
	takenAt   time.Time     // the time of that, or of joining
	keptUpAt  time.Time     // when the slot was last seen to have committed "due", or the time of joining
	due       uint64        // what the cursor had taken at that time

	// queue has all records of the slot from the cursor's position up to the seq "through", including deleted ones.
	queue    []byte
	through  uint64
	capacity int
	full     bool // the next record didn't fit

	// pass is nil if the read after "through" has failed. The cursor must then repeat it alone.
	pass *pass

	present      bool // the cursor is in a call, so its client is ready for more
	wake         wait.Signal
	waitsForWake bool
}

func (r *sharedReader) failed() bool { return r.pass == nil }

// Share lets the cursor of a slot catch up together with others. Next can then return without progress; see
// AwaitReady.
func (c *Cursor) Share(all *SharedScans, s Sharing) {
	if s.Key != nil && c.filters.Slot().Count > 1 {
		c.offer = (&sharer{Sharing: s, all: all, cursor: c}).join
	}
}

// join returns a shared reader if the cursor has much to read, and otherwise nil.
func (o *sharer) join() reader {
	c := o.cursor
	isNearEnd := c.pos+1 >= c.source.Tip.First() && c.pos+nearSeqs >= c.source.Tip.Head()
	if isNearEnd || c.end != 0 || c.pos < o.aloneUntil {
		return nil
	}

	slot := c.filters.Slot()
	filters := strings.Join(c.filters.Canonical(), "\x00")
	key := sharedScanKey{o.Key, filters, slot.Count, slot.KeyLevels, c.sel.View()}
	s, users := o.all.use(key, 1)
	err := o.Memory.ChargeMemory(int64(o.AheadBytes))
	if err != nil || users > maxSharedReaders {
		o.all.use(key, -1)
		o.Memory.Release(int64(o.AheadBytes))
		o.aloneUntil = c.pos + retrySeqs
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.arrived = s.now()
	r := &sharedReader{
		sharedScan: s,
		owner:      o,
		number:     slot.Number,
		tip:        c.source.Tip,
		memory:     o.Memory,
		joined:     s.arrived,
		committed:  o.Committed,
		takenAt:    s.arrived,
		through:    c.pos,
		capacity:   o.AheadBytes,
		wake:       wait.NewSignal(),
	}
	s.place(r, r.joined)
	s.readers = append(s.readers, r)
	return r
}

// use adds 1 or -1 to the users of a shared scan, and returns it.
func (all *SharedScans) use(key sharedScanKey, n int) (_ *sharedScan, users int) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byKey == nil {
		all.byKey = map[sharedScanKey]*sharedScan{}
	}
	s := all.byKey[key]
	if s == nil {
		s = &sharedScan{sharedScanKey: key, now: all.Now, busy: all.Busy, began: all.Now()}
		s.account.node = &all.spare
		all.byKey[key] = s
	}

	s.users += n
	if s.users == 0 {
		delete(all.byKey, key)
	}
	return s, s.users
}

func (r *sharedReader) Paced() bool          { return true }
func (r *sharedReader) Waiting() bool        { return false }
func (r *sharedReader) BytesExamined() int64 { return r.examined }
func (r *sharedReader) Bytes() int64         { return 0 } // Sharing.Memory counts them

// Loaded includes the window of the fan-out.
func (r *sharedReader) Loaded() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failed() || r.pass.fanOut == nil {
		return r.through
	}
	return max(r.through, r.pass.fanOut.loaded)
}

// Close leaves the shared scan.
func (r *sharedReader) Close() {
	r.mu.Lock()
	r.readers = slices.DeleteFunc(r.readers, func(o *sharedReader) bool { return o == r })
	r.dropLarge()
	r.pass.wakeNext()
	r.displace(r)
	r.mu.Unlock()

	r.closeRetiredFanOuts()
	r.owner.all.use(r.sharedScanKey, -1)
	r.memory.Release(int64(r.capacity) + r.pays)
}

// count lets the oldest reader pay for the fan-outs and the large records.
func (s *sharedScan) count() {
	if len(s.readers) == 0 {
		return
	}

	bytes := int64(s.largeBytes+s.slotOf.Len()*2*slotPage) + s.slotOf.Bytes()
	for _, p := range s.passes {
		if p.fanOut != nil {
			bytes += p.fanOut.bytes
		}
	}

	r := s.readers[0]
	if more := bytes - r.pays; more > 0 {
		_ = r.memory.ChargeMemory(more) // if its connection is closed, the reader leaves
	} else if more < 0 {
		r.memory.Release(-more)
	}
	r.pays = bytes
}

// Read takes records from the queue. Near the end of the stream, and after a failure, the cursor continues alone.
func (r *sharedReader) Read(dst []byte, limit int) ([]byte, message.Progress, error) {
	dst, p, done := r.readQueue(dst, limit)
	r.closeRetiredFanOuts()
	if done {
		return dst, p, errLeave
	}
	return dst, p, nil
}

// readQueue takes records from the queue, which it first tries to fill. It also reports whether to continue alone.
func (r *sharedReader) readQueue(dst []byte, limit int) ([]byte, message.Progress, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.beginCall()
	defer r.endCall()
	if !r.served() {
		if f := r.chooseFanOut(); f != nil {
			r.fill(f)
		}
	}

	before := len(dst)
	dst, p := r.take(dst, limit)
	if p.Count > 0 {
		r.noteTaken(r.now())
		r.account.earn(len(dst)-before, r.busy())
	}

	if r.failed() {
		r.owner.aloneUntil = r.through + 1
	}
	return dst, p, len(r.queue) == 0 && r.served()
}

// served reports whether the cursor can continue without a fan-out: with its queue, or alone.
func (r *sharedReader) served() bool {
	if len(r.queue) > 0 || r.failed() {
		return true
	}

	// A cursor leaves much nearer to the end than it joins, so that it doesn't join again at once.
	return r.through+1 >= r.tip.First() && r.through+nearSeqs/16 >= r.tip.Head()
}

// take moves records from the queue to dst.
func (r *sharedReader) take(dst []byte, limit int) ([]byte, message.Progress) {
	p := message.Progress{Scanned: r.through}
	size := 0
	for size < len(r.queue) {
		record := message.Record(r.queue[size:])
		next := size + message.Stride(record.Size())
		if next > limit && size > 0 {
			p.Scanned = record.Seq() - 1
			break
		}
		size, r.taken = next, record.Seq()
		p.Count++
	}

	blocked := r.blocks()
	dst = append(dst, r.queue[:size]...)
	if !r.dropLarge() {
		r.queue = slices.Delete(r.queue, 0, size)
	}

	r.full = false
	if blocked && !r.blocks() {
		r.pass.wakeNext()
	}
	return dst, p
}

// dropLarge frees the queue if it has one record that didn't fit, and reports whether it did.
func (r *sharedReader) dropLarge() bool {
	if len(r.queue) <= r.capacity {
		return false
	}
	r.largeBytes -= len(r.queue)
	r.queue = nil
	return true
}

// blocks reports whether a fan-out must wait for room in the queue. If it needed less than half, frames would be small.
func (r *sharedReader) blocks() bool { return r.full || len(r.queue) > r.capacity/2 }

// beginCall and endCall enclose the time for which the cursor is present.
func (r *sharedReader) beginCall() {
	r.present = true
	r.full = r.full && len(r.queue) > 0
}

func (r *sharedReader) endCall() { r.present = false }

// lag returns how many seqs the stream has after the reader's queue.
func (r *sharedReader) lag() int64 { return int64(r.tip.Head() - r.through) }

// chooseFanOut returns the fan-out with which the cursor's pass continues, or nil if the cursor must wait.
func (r *sharedReader) chooseFanOut() *fanOut {
	now := r.now()
	r.mergeIfOverdrawn(now)
	r.splitFor(r, now)

	p := r.pass
	last := p.rearmost()
	if last.blocks() || (p.fanOut != nil && p.fanOut.readBy != nil) {
		return nil
	}
	if p.fanOut != nil && p.fanOut.suits(last, now) {
		return p.fanOut
	}

	gather := gatherWait
	if last.through+1 < r.tip.First() {
		gather += time.Duration(r.slots) * gatherSlot
	}
	moreMayArrive := len(r.readers) < r.slots && now.Sub(r.arrived) < gather
	if moreMayArrive && now.Sub(last.joined) < maxGather {
		return nil
	}
	return r.openFanOut(last, now)
}

// Wait blocks until Read has something to do.
func (r *sharedReader) Wait(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.beginCall()
	defer r.endCall()

	for pause := gatherWait; !r.served() && r.through == r.owner.cursor.pos; pause = min(2*pause, maxPoll) {
		if f := r.chooseFanOut(); f != nil {
			return r.readUnlocked(f, func() error { return f.cursor.AwaitReady(ctx) })
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		r.waitsForWake = true
		r.mu.Unlock()
		select {
		case <-r.wake:
		case <-r.owner.all.After(pause):
		case <-ctx.Done():
		}

		r.mu.Lock()
		r.waitsForWake = false
		r.full = r.full && len(r.queue) > 0
	}
	return nil
}

// wakeNext wakes the rearmost waiting reader, to read for the pass. Waking all would cost the square of their number.
// The pass may be nil.
func (p *pass) wakeNext() {
	if p == nil {
		return
	}

	var next *sharedReader
	for _, o := range p.readers {
		if o.waitsForWake && (next == nil || o.through < next.through) {
			next = o
		}
	}
	if next != nil {
		next.wake.Notify()
	}
}
