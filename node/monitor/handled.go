package monitor

import (
	"sync"
	"time"

	"chorale/internal/jump"
)

// The node only knows what it has sent, and a hung program can have all of that in its buffers. So clients report the
// last seq that their program has handled. This file decides from those reports whether a program is behind or stuck.

const (
	// A client reports every minReportInterval, or less often if the node would get more than reportsPerSecond.
	minReportInterval = 2 * time.Second
	reportsPerSecond  = 200
	// reportMargin is how much later than its interval a report may confirm a message.
	reportMargin = 3 * time.Second
)

// reportInterval returns the time between two reports of a client, on a node with this many subscriptions.
func reportInterval(subscriptions int) time.Duration {
	return max(minReportInterval, time.Duration(subscriptions)*time.Second/reportsPerSecond)
}

// handling compares what a program has handled with what the node has sent to it. It is safe for concurrent use.
//
// Reports are rare, so even a fast program has unconfirmed messages most of the time. To tell it from a slow one,
// handling times one message at a time: the newest one when the previous timing ended.
type handling struct {
	mu       sync.Mutex
	interval time.Duration // between two reports
	handled  uint64
	last     uint64    // seq of the last message that was sent
	moved    time.Time // when handled last rose, or when messages began to wait

	before uint64        // handled before it last rose
	took   time.Duration // how long that rise took

	timed uint64    // seq of the message that is being timed
	since time.Time // when that timing began
	slow  bool      // the previous timed message was confirmed too late
}

func (h *handling) waiting() bool { return h.handled < h.last }

func (h *handling) overdue(since, now time.Time) bool {
	return now.Sub(since) > h.interval+reportMargin
}

// send records that the messages from seq first to seq last are about to be sent.
func (h *handling) send(first, last uint64, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if !h.waiting() {
		h.handled, h.moved = first-1, now
		h.took = 0
		h.timed, h.since = last, now
	}
	h.last = last
}

// report records a report, and the interval until the next one.
func (h *handling) report(seq uint64, interval time.Duration, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if !h.waiting() || seq > h.handled {
		h.before, h.took = h.handled, now.Sub(h.moved)
		h.moved = now
	}
	if !h.waiting() || seq >= h.timed {
		h.slow = h.waiting() && seq < h.last && h.overdue(h.since, now)
		h.timed, h.since = h.last, now
	}

	h.handled = seq
	h.interval = interval
}

// state returns how far the program is, given the position that the node has sent.
func (h *handling) state(sent uint64, now time.Time) (handled uint64, behind bool, stuck time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if !h.waiting() {
		return sent, false, 0
	}
	if h.overdue(h.moved, now) {
		stuck = now.Sub(h.moved)
	}
	return h.handled, h.slow || h.overdue(h.since, now), stuck
}

// pace returns how many seqs per second the program has passed until its last report. It is 0 if that is unknown, or
// if the program is stuck.
func (h *handling) pace(jumps jump.List, now time.Time) float64 {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.took <= 0 || h.overdue(h.moved, now) {
		return 0
	}
	return float64(jumps.Count(h.before, h.handled)) / h.took.Seconds()
}
