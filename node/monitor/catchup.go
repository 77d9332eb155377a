package monitor

import (
	"context"
	"sync"

	"chorale/internal/wait"
)

// Target passes the seq that the callers of CatchUp wait for to the goroutine that sends a subscription, and its
// progress back. The zero value has no seq. It is safe for concurrent use.
type Target struct {
	mu   sync.Mutex
	seq  uint64
	wake func()

	position, removal uint64        // see Pass
	lowest            uint64        // of the seqs that callers of Await wait for
	reached           chan struct{} // is closed when the position is there; nil if there is no caller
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

// Pass notes a position that the sender is about to send. If it has left out removed messages, what explains or
// replaces them has a seq up to removal.
func (t *Target) Pass(position, removal uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.position, t.removal = position, max(t.removal, removal)
	if t.reached != nil && position >= t.lowest {
		close(t.reached)
		t.reached = nil
	}
}

// Await waits until Pass has reached seq, and returns the highest removal so far. The result ok is false if ctx ends
// first.
func (t *Target) Await(ctx context.Context, seq uint64) (removal uint64, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.position < seq && ctx.Err() == nil {
		if t.reached == nil {
			t.lowest, t.reached = seq, make(chan struct{})
		}
		t.lowest = min(t.lowest, seq)

		reached := t.reached
		t.mu.Unlock()
		wait.For(ctx, reached)
		t.mu.Lock()
	}
	return t.removal, t.position >= seq
}

// Find returns the open subscription with an ID from Add, or nil.
func (all *Subscriptions) Find(id uint64) *Subscription {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.open[id]
}
