package history

import (
	"math"
	"slices"
	"sync"
	"time"
)

// Recorder records a test history, which the checkers examine after the run. It is safe for concurrent use.
//
// Its clock is a counter that orders all sends and answers. Record a send before you make it, and an answer after you
// get it. The operation then surely took effect between its two times.
type Recorder struct {
	mu    sync.Mutex
	clock uint64
	h     History
}

// tick returns a new logical time. The caller must hold r.mu.
func (r *Recorder) tick() uint64 {
	r.clock++
	return r.clock
}

// AtomicBatch records an atomic batch and returns its index.
func (r *Recorder) AtomicBatch(ab AtomicBatch) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.AtomicBatches = append(r.h.AtomicBatches, ab)
	return len(r.h.AtomicBatches) - 1
}

// Invoke records that an atomic batch is sent to a node, and returns the attempt's index. The attempt's
// result starts as Unknown.
func (r *Recorder) Invoke(atomicBatch int, node string) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Attempts = append(r.h.Attempts, Attempt{AtomicBatch: atomicBatch, Node: node, Invoke: r.tick(), Result: Unknown})
	return len(r.h.Attempts) - 1
}

// Answer records the answer to an attempt. It ignores a.AtomicBatch, a.Node, a.Invoke and a.Return.
func (r *Recorder) Answer(attempt int, a Attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	e := &r.h.Attempts[attempt]
	if e.Return != 0 {
		panic("an attempt was answered twice")
	}

	a.AtomicBatch = e.AtomicBatch
	a.Node = e.Node
	a.Invoke = e.Invoke
	a.Return = r.tick()
	*e = a
}

// Get records the start of a request for the last message of a topic. Call the returned function if
// the request succeeds.
func (r *Recorder) Get(topic string) (answer func(seq uint64)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	invoke := r.tick()
	return func(seq uint64) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.h.Gets = append(r.h.Gets, Get{Topic: topic, Invoke: invoke, Return: r.tick(), Seq: seq})
	}
}

// Read records a finished session of a reader.
func (r *Recorder) Read(s Read) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Reads = append(r.h.Reads, s)
}

// Policies records a request to replace all retention policies. Call the returned function when the
// cluster has confirmed it.
// Until then, both the old and the new policies may be in force, so the checker accepts what either one removes.
func (r *Recorder) Policies(policies []Policy) (confirm func(at time.Duration)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	earlier := len(r.h.Policies)
	for _, p := range policies {
		p.Until = math.MaxInt64
		r.h.Policies = append(r.h.Policies, p)
	}

	return func(at time.Duration) {
		r.mu.Lock()
		defer r.mu.Unlock()
		for i, p := range r.h.Policies[:earlier] {
			r.h.Policies[i].Until = min(p.Until, at)
		}
	}
}

// Work records what the consumers do. It replaces the earlier record.
func (r *Recorder) Work(w Work) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Work = &w
}

// Lease records that a member works on a lease.
func (r *Recorder) Lease(c Lease) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Leases = append(r.h.Leases, c)
}

// Skip records a skip, unless it is known.
func (r *Recorder) Skip(s Skip) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Contains(r.h.Skips, s) {
		r.h.Skips = append(r.h.Skips, s)
	}
}

// Seek records an attempt to move the group.
func (r *Recorder) Seek(s Seek) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Seeks = append(r.h.Seeks, s)
}

// Heard records that a member of the group got an event.
func (r *Recorder) Heard(e Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Heard = append(r.h.Heard, e)
}

// Inherit begins the history of a restored cluster with what the consumers had done when the backup ended at a seq.
// The checker needs those seeks and skips to explain repeated and missing outputs in the restored stream.
func (r *Recorder) Inherit(old *History, end uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Seeks = slices.DeleteFunc(slices.Clone(old.Seeks), func(s Seek) bool { return s.Earliest > end })
	r.h.Skips = slices.DeleteFunc(slices.Clone(old.Skips), func(s Skip) bool { return s.End > end })
	r.h.Heard = slices.Clone(old.Heard)
}

// Fault records an injected fault, with its time in ns.
func (r *Recorder) Fault(time int64, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Faults = append(r.h.Faults, Fault{At: r.tick(), Time: time, Text: text})
}

// History returns the history. It isn't a copy, so record nothing while you use it.
func (r *Recorder) History() *History {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &r.h
}
