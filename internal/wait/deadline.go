package wait

import (
	"context"
	"sync"
	"time"
)

// Deadline is like the result of context.WithDeadline, but starts its timer only when something waits for it. So a
// limit costs next to nothing for work that turns out not to wait. It is safe for concurrent use.
type Deadline struct {
	parent context.Context
	at     time.Time

	mu     sync.Mutex
	timed  context.Context // nil until start
	cancel context.CancelFunc
}

// WithDeadline returns a context that ends with its parent, or at the given time. Call Stop after its last use.
func WithDeadline(parent context.Context, at time.Time) *Deadline {
	return &Deadline{parent: parent, at: at}
}

// current returns the context that has the timer. Unless start is true, it returns the parent if there is none yet.
func (d *Deadline) current(start bool) context.Context {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timed == nil {
		if !start {
			return d.parent
		}
		d.timed, d.cancel = context.WithDeadline(d.parent, d.at)
	}
	return d.timed
}

// Done implements context.Context.
func (d *Deadline) Done() <-chan struct{} { return d.current(true).Done() }

// Err implements context.Context.
func (d *Deadline) Err() error { return d.current(time.Until(d.at) <= 0).Err() }

// Value implements context.Context.
func (d *Deadline) Value(key any) any { return d.current(false).Value(key) }

// Deadline implements context.Context.
func (d *Deadline) Deadline() (time.Time, bool) {
	if earlier, ok := d.parent.Deadline(); ok && earlier.Before(d.at) {
		return earlier, true
	}
	return d.at, true
}

// Stop releases the timer. The Deadline may be nil.
func (d *Deadline) Stop() {
	if d == nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cancel != nil {
		d.cancel()
	}
}
