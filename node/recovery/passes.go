package recovery

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// This file decides which slots of a shared scan read together. They form a pass, which reads for its rearmost slot, at
// the pace of its slowest one. Each further pass lets slots work in parallel, but may decode the same blocks again.
// That is nearly free if each key has blocks of its own, and costs the whole backlog if the keys are mixed.
//
// The node can't know that in advance, and flow control hides how fast a client is. So the passes follow the cost that
// they turn out to have (account.go):
//
//   - A pass that waits for some of its clients splits, if the group can afford it. The other slots go ahead. On a
//     busy node, the commits must show that those clients are slow.
//   - If the group has decoded too much, two neighbouring passes merge. The front one waits for the other to arrive.
//
// For example, 16 slots have mixed keys, and the client of slot 3 is stuck. The other 15 go ahead, and a pass that
// stands still costs nothing. If all 16 have different speeds instead, the group settles at two or three passes. And
// after an import of one key after the other, each slot gets its own pass, because no block is decoded twice.
//
// Time only decides who reads, never what is delivered.

const (
	// A pass splits only after minPassAge, which shows whether it waits for its clients or for the node.
	minPassAge = 25 * time.Millisecond

	// Commits come once per second, and a slot with a small backlog is done within a few. So all slots of a scan count as
	// idle for its first youngFor, unless the node is busy.
	youngFor = 5 * time.Second
	// So does a slot that has got nothing for maxWait, because its member may commit only after more messages.
	maxWait = 5 * time.Minute
	// For needyFor after a slot was idle, the node's allowance also prevents merges that would cause a long wait.
	needyFor = 5 * time.Second
	// A client that keeps up has committed each message within commitWithin.
	commitWithin = 3 * time.Second
)

// pass is the readers that share a fan-out, and wait for each other. The lock of the shared scan guards it.
type pass struct {
	readers []*sharedReader // never empty
	fanOut  *fanOut         // nil until the pass reads
	deposit int64           // see account

	// The pass measures itself from the time "since", when it was at the seq "from". It has read for the time "reading".
	since   time.Time
	from    uint64
	reading time.Duration
}

// rearmost returns the reader that the pass reads for next. Of several with one position, it prefers one that blocks.
func (p *pass) rearmost() *sharedReader {
	last := p.readers[0]
	for _, r := range p.readers[1:] {
		if r.through < last.through || (r.through == last.through && r.blocks()) {
			last = r
		}
	}
	return last
}

func (p *pass) position() uint64 { return p.rearmost().through }

func (p *pass) add(readers ...*sharedReader) {
	for _, r := range readers {
		r.pass = p
	}
	p.readers = append(p.readers, readers...)
}

// starts reports whether the pass is loading its first blocks. A merge would waste that work, perhaps again and again.
func (p *pass) starts() bool { return p.fanOut != nil && p.fanOut.pos == p.fanOut.began }

func (p *pass) measureFrom(now time.Time) { p.since, p.from, p.reading = now, p.position(), 0 }

// waitsForClients reports whether the pass has recently been idle for most of the time. Otherwise the disk or the
// processors limit it, and more passes would only slow it down.
func (p *pass) waitsForClients(now time.Time) bool {
	age := now.Sub(p.since)
	if age < minPassAge || (p.fanOut != nil && p.fanOut.readBy != nil) {
		return false
	}
	if p.reading >= age/2 {
		p.measureFrom(now) // an hour of hard work must not hide a client that gets stuck then
		return false
	}
	return true
}

// secondsTo estimates how long the pass needs to reach a seq. For a pass that stands still, that is very long.
func (p *pass) secondsTo(seq uint64, now time.Time) float64 {
	position := p.position()
	progress := max(float64(position)-float64(p.from), 1e-6)
	return float64(seq-position) / progress * max(now.Sub(p.since), minPassAge).Seconds()
}

// longWait returns from which length on a wait is worth the node's allowance.
func (s *sharedScan) longWait(now time.Time) time.Duration {
	return min(now.Sub(s.began)/4, time.Second)
}

// idle reports whether the slot has waited for long, and its member has nothing to do for it. The wait alone doesn't
// show that: a client with a slow handler has work for minutes in its buffers.
func (r *sharedReader) idle(now time.Time) bool {
	waited := now.Sub(r.takenAt)
	if waited < r.longWait(now) {
		return false
	}

	young := now.Sub(r.began) < youngFor && !r.busy()
	return young || waited >= maxWait || r.committed == nil || r.committed() >= r.taken
}

// clientLags reports whether the slot's member is slower than the node. On a busy node a full queue doesn't show that,
// because the slot may only be waiting for its turn.
func (r *sharedReader) clientLags(now time.Time) bool { return now.Sub(r.keptUpAt) >= commitWithin }

// noteTaken records that the cursor has just taken records.
func (r *sharedReader) noteTaken(now time.Time) {
	r.takenAt = now
	if r.committed == nil || r.committed() >= r.due {
		r.due, r.keptUpAt = r.taken, now
	}
}

// place puts a new reader into the nearest pass behind it. If all passes have gone past it, it gets its own, so that a
// member that keeps crashing doesn't stop the others each time.
func (s *sharedScan) place(r *sharedReader, now time.Time) {
	var nearest *pass
	for _, p := range s.sortedPasses() {
		if p.position() <= r.through || (nearest == nil && p.fanOut == nil) {
			nearest = p
		}
	}

	if nearest == nil {
		s.addPass(now, 0, r)
		return
	}
	nearest.add(r)
}

// displace takes a reader out of its pass.
func (s *sharedScan) displace(r *sharedReader) {
	p := r.pass
	if p == nil {
		return
	}

	r.pass = nil
	p.readers = slices.DeleteFunc(p.readers, func(o *sharedReader) bool { return o == r })
	if len(p.readers) == 0 {
		s.removePass(p)
	}
}

func (s *sharedScan) addPass(now time.Time, deposit int64, readers ...*sharedReader) {
	s.account.add(-deposit)
	p := &pass{deposit: deposit}
	p.add(readers...)
	p.measureFrom(now)
	s.passes = append(s.passes, p)
}

func (s *sharedScan) removePass(p *pass) {
	s.retireFanOut(p)
	s.passes = slices.DeleteFunc(s.passes, func(o *pass) bool { return o == p })
	s.account.add(p.deposit)
}

// sortedPasses returns the passes from the rear to the front.
func (s *sharedScan) sortedPasses() []*pass {
	slices.SortStableFunc(s.passes, func(a, b *pass) int { return cmp.Compare(a.position(), b.position()) })
	return s.passes
}

// splitFor lets a reader with an empty queue go ahead of those that it waits for, if the group can afford that. All
// other readers of the pass that wait for them go with it.
func (s *sharedScan) splitFor(r *sharedReader, now time.Time) {
	p := r.pass
	last := p.rearmost()
	holdsBack := func(o *sharedReader) bool { return o.through == last.through && (o.blocks() || o.through < r.through) }
	gathers := p.fanOut == nil && !last.blocks() // see gatherWait
	if gathers || !holdsBack(last) || holdsBack(r) || !p.waitsForClients(now) {
		return
	}
	if r.busy() && !last.clientLags(now) {
		return
	}

	var deposit int64
	switch {
	case s.account.affordsPass():
		deposit = passBytes
	case r.idle(now) && s.account.subsidizeIdle(now):
		s.idleAt = now
	default:
		return
	}

	s.addPass(now, deposit, slices.DeleteFunc(slices.Clone(p.readers), holdsBack)...)
	p.readers = slices.DeleteFunc(p.readers, func(o *sharedReader) bool { return o.pass != p })
	p.measureFrom(now)
}

// mergeIfOverdrawn merges the two passes for which that means the shortest wait, if the group has decoded too much.
func (s *sharedScan) mergeIfOverdrawn(now time.Time) {
	if len(s.passes) == 1 {
		s.account.forgive() // there is no cheaper way to read
	}
	if !s.account.overdrawn() {
		return
	}

	var rear, front *pass
	shortest := math.Inf(1)
	passes := s.sortedPasses()
	for i, p := range passes[1:] {
		if wait := passes[i].secondsTo(p.position(), now); wait < shortest && !p.starts() {
			rear, front, shortest = passes[i], p, wait
		}
	}

	if front == nil {
		return
	}

	isNeedy := now.Sub(s.idleAt) < needyFor
	if isNeedy && shortest >= s.longWait(now).Seconds() && s.account.subsidize(now) {
		return
	}

	rear.add(front.readers...)
	s.removePass(front)
	s.account.forgive() // so that the next merge depends on what the remaining passes cost
}
