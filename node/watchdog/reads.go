package watchdog

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// This file watches reads for the Watchdog. node/DESIGN.md has the reasons.
//
// A fixed time limit doesn't fit reads, because a crowd of readers can queue minutes of work on a slow but healthy
// disk. Nor does a finished read show that the disk works, because the page cache may have served it. So a read gets
// Deadline, plus the time that the disk's queue explains. There are two signs of a queue:
//
//   - Other reads finish after a long wait. If 6,000 reads begin at once on a disk that does 300 per second, the last
//     one takes 20 s. But the one before it has taken nearly as long, and has finished.
//   - A reader has requested many parts of files in advance (read-ahead). It gets one every few milliseconds, or has
//     left, so none of its reads is slow. But the next read of anybody else waits for all those parts.
//
// Without these signs, a read hangs after Deadline, however many others the page cache serves meanwhile.

const (
	// slowestFactor is how many times longer a read may take than the slowest one that has finished meanwhile. One
	// call, such as listing a directory, can pass through the queue several times.
	slowestFactor = 10

	// readAheadCost is the time that a slow disk needs for one request to read ahead.
	readAheadCost = time.Second / 200
	// maxBacklog limits the estimate, which also counts requests that the page cache has served. It covers the 32 MiB
	// that one reader requests in advance, in blocks of 1 KiB.
	maxBacklog = 3 * time.Minute
	// maxCredit is about how many requests to read ahead the estimate leaves out, after as many finished reads.
	// A short read requests a few parts and reads them at once, so thousands of them per second leave no backlog.
	maxCredit = 256

	readShards = 16
)

// readWatch keeps track of the reads in progress. A read allocates nothing, and locks only a random shard.
type readWatch struct {
	shards [readShards]readShard
	// readAheads counts the requests to read ahead since the last check, without those that credit has covered.
	readAheads, credit atomic.Int64
	// queue is what the last check has found, or nil.
	queue atomic.Pointer[diskQueue]
	// neighbor watches other reads that may use the same disk, or is nil.
	neighbor atomic.Pointer[readWatch]
}

// diskQueue has the two signs of a queue.
type diskQueue struct {
	slowest time.Duration // the longest time that a read has taken, of those that finished since the previous check
	backlog time.Duration // how long a slow disk would still need for the requests to read ahead
}

type readShard struct {
	mu    sync.Mutex
	reads []read // a slot is free if its verb is ""
	free  []int  // the indexes of the free slots

	slowest time.Duration // of the reads that have finished since the last check

	_ [64]byte // keeps the next shard out of this cache line
}

type read struct {
	verb, name string        // such as "opening" and a file
	taken      time.Duration // see operation.taken
	queue      diskQueue     // the backlog when the read began, and the slowest read since
}

// unexplained returns the part of the read's time that the disk's queue doesn't explain.
func (r *read) unexplained() time.Duration {
	return r.taken - r.queue.backlog - slowestFactor*r.queue.slowest
}

// PendingRead is a read in progress.
type PendingRead struct {
	watch *readWatch
	shard *readShard
	slot  int
}

// begin starts watching a read. The caller must call End or endReadAhead on the result.
func (w *readWatch) begin(verb, name string) PendingRead {
	s := &w.shards[rand.N(readShards)]
	s.mu.Lock()
	defer s.mu.Unlock()

	if len(s.free) == 0 {
		s.free = append(s.free, len(s.reads))
		s.reads = append(s.reads, read{})
	}
	slot := s.free[len(s.free)-1]
	s.free = s.free[:len(s.free)-1]
	s.reads[slot] = read{verb: verb, name: name}
	return PendingRead{w, s, slot}
}

// End stops watching the read.
func (p PendingRead) End() {
	p.release()
	if p.watch.credit.Load() < maxCredit {
		p.watch.credit.Add(1)
	}
}

// endReadAhead is like End, for a call that returns before the disk has done the work.
func (p PendingRead) endReadAhead() {
	p.release()
	if p.watch.credit.Load() > 0 {
		p.watch.credit.Add(-1)
	} else {
		p.watch.readAheads.Add(1)
	}
}

func (p PendingRead) release() {
	s := p.shard
	s.mu.Lock()
	defer s.mu.Unlock()
	s.slowest = max(s.slowest, s.reads[p.slot].taken-checkEvery) // even the shortest read can meet one check
	s.reads[p.slot] = read{}
	s.free = append(s.free, p.slot)
}

// each passes all reads in progress to visit, which holds their shard's lock.
func (w *readWatch) each(visit func(*read)) {
	for i := range w.shards {
		s := &w.shards[i]
		s.mu.Lock()
		for slot := range s.reads {
			if r := &s.reads[slot]; r.verb != "" {
				visit(r)
			}
		}
		s.mu.Unlock()
	}
}

// check counts one check for each read. Only one goroutine may call it.
func (w *readWatch) check() {
	queue := w.measureQueue()
	if neighbor := w.neighbor.Load(); neighbor != nil {
		if other := neighbor.queue.Load(); other != nil {
			queue = diskQueue{max(queue.slowest, other.slowest), max(queue.backlog, other.backlog)}
		}
	}

	w.each(func(r *read) {
		// Later requests are not in front of this read. Two checks count, because the neighbor's can be a moment late.
		if r.taken <= checkEvery {
			r.queue.backlog = max(r.queue.backlog, queue.backlog.Round(checkEvery))
		}
		r.queue.slowest = max(r.queue.slowest, queue.slowest)
		r.taken += checkEvery
	})
}

// measureQueue collects what has happened since the last check.
func (w *readWatch) measureQueue() diskQueue {
	var queue diskQueue
	if before := w.queue.Load(); before != nil {
		queue.backlog = max(before.backlog-checkEvery, 0)
	}
	requested := time.Duration(w.readAheads.Swap(0)) * readAheadCost
	queue.backlog = min(queue.backlog+requested, maxBacklog)

	for i := range w.shards {
		s := &w.shards[i]
		s.mu.Lock()
		queue.slowest = max(queue.slowest, s.slowest)
		s.slowest = 0
		s.mu.Unlock()
	}

	w.queue.Store(new(queue))
	return queue
}
