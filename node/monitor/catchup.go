package monitor

import "sync"

// Target passes the seq that the callers of CatchUp wait for to the goroutine that sends a subscription. The zero value
// has no seq. It is safe for concurrent use.
type Target struct {
	mu   sync.Mutex
	seq  uint64
	wake func()
}

// Raise sets the seq and wakes the sender, unless the seq is already as high.
func (t *Target) Raise(seq uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if seq <= t.seq {
		return
	}

	t.seq = seq
	if t.wake != nil {
		t.wake()
	}
}

// Seq returns the highest seq that a caller has asked for, or 0.
func (t *Target) Seq() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seq
}

// OnRaise sets the function with which Raise wakes the sender. It must not block, and may be nil.
func (t *Target) OnRaise(wake func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.wake = wake
}

// Find returns the open subscription with an ID from Add, or nil.
func (all *Subscriptions) Find(id uint64) *Subscription {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.open[id]
}
