package client

import "time"

// This file decides how many batches a publisher has in flight.
//
// The problem: one publisher needs megabytes in flight to keep a cluster busy. But if hundreds send that much, their
// batches only wait in the node, which closes connections when it runs out of memory. All are then sent again.
//
// The rule is that of TCP's congestion control, with delay as the signal: the window grows by a batch with each quick
// answer, and a slow answer halves it. After a failure, it begins small. So in an overload, messages wait in their
// publishers.

const (
	// A batch that could still grow is sent only while fewer than batchesInFlight are unanswered. Full batches gain
	// nothing by waiting, so there can be enough of them to keep the leader's disk and its followers busy at once.
	batchesInFlight, fullBatchesInFlight = 8, 16
	// With leastInFlight batches, one is still on its way while the node works on the other.
	leastInFlight = 2
	// slowBatch is far more than a round trip between continents, and than a node needs for a full window.
	slowBatch = time.Second
)

// window is how many batches may be in flight. A quota can cut it to 1.
type window int

// answered returns the window after a batch that was in flight for the given time.
func (w window) answered(took time.Duration) window {
	if took > slowBatch {
		return max(w/2, leastInFlight)
	}
	return min(w+1, fullBatchesInFlight)
}

// failed returns the window after a session has failed.
func (w window) failed() window { return min(w, leastInFlight) }
