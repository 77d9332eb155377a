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
)

// This file lets the slots of a group catch up together. Their topics are mixed in the same blocks, so 64 slots that
// read alone would decode each block 64 times. In a shared scan, a fan-out reads once, and distributes the records to
// one bounded queue per slot. This file decides who reads and who waits; fanout.go reads.
//
//   - A cursor with an empty queue reads for the rearmost slot that it waits for. So slots with different positions
//     meet, and their fan-outs merge.
//   - A cursor is away between two calls, while its client takes the messages. It waits for a nearby slot, unless that
//     one is away for twice as long, plus a second. Equally slow slots stay together, and a stuck one is left behind.
//   - A slot that is left behind opens its own fan-out, until it meets the others again.
//   - After an error, and near the end of the stream, a cursor reads alone.
//
// Time only decides who reads, never what is delivered.

const (
	// A cursor in the tip reads alone if it lags by at most nearSeqs, so a live slot never waits for another one.
	nearSeqs = 64 << 10
	// A slot waits for those that are at most reachSeqs behind it, and for at most catchUpWait at a time.
	reachSeqs   = 4 << 20
	catchUpWait = 5 * time.Second
	// maxSharedReaders limits a shared scan, because each read compares all readers and fan-outs. Further cursors read
	// alone.
	maxSharedReaders = 2 * topic.MaxSlots
	// patience is how much longer than expected a slot's client can take before the slot counts as held up.
	patience = time.Second
	// An absence of up to shortAbsence doesn't make a slot look slow. It is a wait for the connection, which the slots
	// share, and the larger ones would always seem to be held up.
	shortAbsence = patience / 4
	// The times that a client has taken count half after halfLife.
	halfLife = 30 * time.Second
	// A fan-out opens when no slot has arrived for gatherWait, because the next slot may have a lower position.
	// In the files, where a second fan-out costs more, each slot of the group adds gatherSlot.
	gatherWait, gatherSlot = 30 * time.Millisecond, 2 * time.Millisecond
)

// Sharing says with which other cursors a cursor shares its reads. The zero value shares none.
type Sharing struct {
	// Key must be comparable. Cursors share if their keys, filters and layouts are equal. A read counts toward the
	// BytesExamined of any one of them.
	Key any
	// AheadBytes is the size of the cursor's queue. Memory counts it. If Memory refuses, the cursor reads alone.
	AheadBytes int
	Memory     Memory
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
	users int // guarded by SharedScans.mu

	mu      sync.Mutex // guards the readers and fan-outs too; never held during a read
	readers []*sharedReader
	fanOuts []*fanOut
	slotOf  idmap.Cache[*[slotPage]uint16] // by topic ID: the slot plus one, or 0
	arrived time.Time                      // of the newest reader
	halved  time.Time                      // when the times of the readers were last halved
	// largeBytes is the size of the records that didn't fit into their queues.
	largeBytes int
}

// sharedReader is a cursor's place in a shared scan.
type sharedReader struct {
	*sharedScan
	number int // of the slot
	memory Memory
	pays   int64 // bytes; see sharedScan.count

	// queue has all records of the slot from the cursor's position up to the seq "through", including deleted ones.
	queue    []byte
	through  uint64
	capacity int
	full     bool // the next record didn't fit
	failed   bool // the read after "through" has failed, so the cursor must repeat it alone

	wake         wait.Signal
	waitsForWake bool

	// awaySince is zero while the cursor reads or waits. busy adds up its long absences, and pause is the longest.
	awaySince   time.Time
	busy, pause time.Duration
	advanced    time.Time // when the cursor last moved
	hurryUntil  time.Time // until then, it doesn't wait for readers behind it
	// waitCredit is how long it has waited for readers behind it. Only they had work, which must not make them look slow.
	waitCredit time.Duration
}

// Share lets the cursor of a slot catch up together with others. Next can then return without progress; see
// AwaitReady.
func (c *Cursor) Share(all *SharedScans, s Sharing) {
	if s.Key != nil && c.filters.Slot().Count > 1 {
		c.sharedScans, c.sharing = all, s
	}
}

// joinSharedScan gives the cursor a shared reader if it has much to read.
func (c *Cursor) joinSharedScan() {
	if c.sharedScans == nil || c.sharedReader != nil || c.end != 0 || c.pos < c.aloneUntil {
		return
	}
	if c.pos+1 >= c.source.Tip.First() && c.pos+nearSeqs >= c.source.Tip.Head() {
		return
	}

	slot := c.filters.Slot()
	filters := strings.Join(c.filters.Canonical(), "\x00")
	key := sharedScanKey{c.sharing.Key, filters, slot.Count, slot.KeyLevels, c.sel.View()}
	s, users := c.sharedScans.use(key, 1)
	err := c.sharing.Memory.ChargeMemory(int64(c.sharing.AheadBytes))
	if err != nil || users > maxSharedReaders {
		c.sharedScans.use(key, -1)
		c.sharing.Memory.Release(int64(c.sharing.AheadBytes))
		c.aloneUntil = c.pos + reachSeqs
		return
	}

	c.leaveHistory()
	c.tip = nil

	s.mu.Lock()
	defer s.mu.Unlock()
	s.arrived = s.now()
	c.sharedReader = &sharedReader{
		sharedScan: s, number: slot.Number, through: c.pos, capacity: c.sharing.AheadBytes, wake: wait.NewSignal(),
		advanced: s.arrived, memory: c.sharing.Memory,
	}
	for _, o := range s.readers { // until it knows better, it expects to be as slow as the fastest one
		if o == s.readers[0] || o.busy < c.sharedReader.busy {
			c.sharedReader.busy, c.sharedReader.pause = o.busy, o.pause
		}
	}
	s.readers = append(s.readers, c.sharedReader)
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
		s = &sharedScan{sharedScanKey: key, now: all.Now, halved: all.Now()}
		all.byKey[key] = s
	}

	s.users += n
	if s.users == 0 {
		delete(all.byKey, key)
	}
	return s, s.users
}

func (c *Cursor) leaveSharedScan() {
	r := c.sharedReader
	if r == nil {
		return
	}
	c.sharedReader = nil

	r.mu.Lock()
	r.readers = slices.DeleteFunc(r.readers, func(o *sharedReader) bool { return o == r })
	r.dropLarge()
	r.wakeNext(r.through)
	r.mu.Unlock()

	r.closeUnusedFanOuts(c)
	c.sharedScans.use(r.sharedScanKey, -1)
	r.memory.Release(int64(r.capacity) + r.pays)
}

// count lets the oldest reader pay for the fan-outs and the large records.
func (s *sharedScan) count() {
	if len(s.readers) == 0 {
		return
	}

	bytes := int64(s.largeBytes+s.slotOf.Len()*2*slotPage) + s.slotOf.Bytes()
	for _, f := range s.fanOuts {
		bytes += f.bytes
	}

	r := s.readers[0]
	if more := bytes - r.pays; more > 0 {
		_ = r.memory.ChargeMemory(more) // if its connection is closed, the reader leaves
	} else if more < 0 {
		r.memory.Release(-more)
	}
	r.pays = bytes
}

// readShared is read for a cursor with a shared reader. It doesn't wait.
func (c *Cursor) readShared(dst []byte, limit int) ([]byte, message.Progress, error) {
	dst, p, done := c.readQueue(dst, limit)
	c.sharedReader.closeUnusedFanOuts(c)
	if done {
		c.leaveSharedScan()
	}
	return dst, p, nil
}

// readQueue takes records from the queue, which it first tries to fill. It also reports whether to continue alone.
func (c *Cursor) readQueue(dst []byte, limit int) ([]byte, message.Progress, bool) {
	r := c.sharedReader
	r.mu.Lock()
	defer r.mu.Unlock()

	r.comeBack()
	if !c.served() {
		if f := c.chooseFanOut(); f != nil {
			c.fill(f)
		}
	}

	dst, p := r.take(dst, limit)
	r.awaySince = r.now()
	if p.Scanned > c.pos {
		c.pos = p.Scanned
		r.advanced = r.awaySince
	}
	if r.failed {
		c.aloneUntil = r.through + 1
	}
	return dst, p, len(r.queue) == 0 && c.served()
}

// served reports whether the cursor can continue without a fan-out: with its queue, or alone.
func (c *Cursor) served() bool {
	r, tip := c.sharedReader, c.source.Tip
	if len(r.queue) > 0 || r.failed {
		return true
	}

	// A cursor leaves much nearer to the end than it joins, so that it doesn't join again at once.
	return r.through+1 >= tip.First() && r.through+nearSeqs/16 >= tip.Head()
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
		size = next
		p.Count++
	}

	blocked := r.blocks()
	dst = append(dst, r.queue[:size]...)
	if !r.dropLarge() {
		r.queue = slices.Delete(r.queue, 0, size)
	}

	r.full = false
	if blocked && !r.blocks() {
		r.wakeNext(r.through)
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

// comeBack ends an absence.
func (r *sharedReader) comeBack() {
	now := r.now()
	away := r.away(now)
	if away > shortAbsence {
		r.busy += away
	}
	r.pause = max(r.pause, away)
	r.awaySince = time.Time{}
	r.full = r.full && len(r.queue) > 0

	if now.Sub(r.halved) > halfLife+2*r.pause {
		r.halved = now
		for _, o := range r.readers {
			o.busy, o.pause, o.waitCredit = o.busy/2, o.pause/2, o.waitCredit/2
		}
	}
}

func (r *sharedReader) away(now time.Time) time.Duration {
	if r.awaySince.IsZero() {
		return 0
	}
	return now.Sub(r.awaySince)
}

// waitsFor reports whether r keeps pace with o. It does unless o is far away, or its client is much slower than that of
// r. So slots stay together if all are slow.
func (r *sharedReader) waitsFor(o *sharedReader, now time.Time) bool {
	if o.failed || o.through+reachSeqs < r.through || r.through+reachSeqs < o.through {
		return false
	}

	own, other := r.away(now), o.away(now)
	stuckNow := other > 2*max(r.pause, own)+patience
	slowOverall := o.busy+other > 2*(r.busy+own)+r.waitCredit+patience
	return !stuckNow && !slowOverall
}

// chooseFanOut returns the fan-out of the last reader that the cursor waits for. The result is nil if it can't be
// read now.
func (c *Cursor) chooseFanOut() *fanOut {
	r, now := c.sharedReader, c.sharedReader.now()
	// After a long wait, the cursor ignores the slots behind it for a while, so that they can't stop it for ever.
	waited := now.Sub(r.advanced)
	if waited > catchUpWait+3*r.pause && r.through == c.pos {
		r.hurryUntil = now.Add(2 * waited)
	}

	last := r
	hurries := now.Before(r.hurryUntil)
	for _, o := range r.readers {
		furtherBack := o.through < last.through && !hurries
		blocksSameFanOut := o.through == last.through && o.blocks()
		if (furtherBack || blocksSameFanOut) && r.waitsFor(o, now) {
			last = o
		}
	}
	if last.blocks() {
		return nil
	}

	gather := gatherWait
	if last.through+1 < c.source.Tip.First() {
		gather += time.Duration(r.slots) * gatherSlot
	}
	i := slices.IndexFunc(r.fanOuts, func(f *fanOut) bool { return f.serves(last) })
	switch {
	case i >= 0 && r.fanOuts[i].readBy == nil:
		return r.fanOuts[i]
	case i >= 0, len(r.readers) < r.slots && now.Sub(r.arrived) < gather && waited < 2*patience:
		return nil // another cursor is reading the fan-out, or more slots may be about to arrive
	}
	return c.openFanOut(last, now)
}

// awaitSharedScan blocks until readShared has something to do.
func (c *Cursor) awaitSharedScan(ctx context.Context) error {
	r := c.sharedReader
	r.mu.Lock()
	defer r.mu.Unlock()
	r.comeBack()
	defer func() { r.awaySince = r.now() }()

	for pause := gatherWait; !c.served() && r.through == c.pos; pause = min(2*pause, patience/2) {
		if f := c.chooseFanOut(); f != nil {
			return c.readUnlocked(f, func() error { return f.cursor.AwaitReady(ctx) })
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		since := r.now()
		behind := func(o *sharedReader) bool { return o.through < r.through && r.waitsFor(o, since) }
		ahead := slices.ContainsFunc(r.readers, behind)

		r.waitsForWake = true
		r.mu.Unlock()
		select {
		case <-r.wake:
		case <-c.sharedScans.After(pause): // another slot may be held up by now
		case <-ctx.Done():
		}

		r.mu.Lock()
		r.waitsForWake = false
		r.full = r.full && len(r.queue) > 0
		if ahead {
			r.waitCredit = min(r.waitCredit+r.now().Sub(since), catchUpWait)
		}
	}
	return nil
}

// wakeNext wakes one reader to read after a seq. Waking all would cost the square of their number.
func (s *sharedScan) wakeNext(seq uint64) {
	var next *sharedReader
	for _, o := range s.readers {
		if o.waitsForWake && o.through >= seq && (next == nil || o.through < next.through) {
			next = o
		}
	}
	if next != nil {
		next.wake.Notify()
	}
}
