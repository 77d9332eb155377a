// Package wait waits for time to pass, for a condition, or for another goroutine.
package wait

import (
	"context"
	"sync"
	"time"
)

// For receives from c. It returns false if ctx ends first.
func For[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}

// Sleep waits until d has passed. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool { return For(ctx, time.After(d)) }

// Until polls done, first immediately and then periodically, until done returns true. The result is
// false if ctx ends first.
func Until(ctx context.Context, every time.Duration, done func() bool) bool {
	for tick := time.Tick(every); !done(); {
		if !For(ctx, tick) {
			return false
		}
	}
	return true
}

// Retry calls try at once and then periodically, until it succeeds or ctx ends. It returns the last result of try.
func Retry(ctx context.Context, every time.Duration, try func() error) (err error) {
	Until(ctx, every, func() bool {
		err = try()
		return err == nil
	})
	return err
}

// All calls work(0) to work(n-1) at the same time, and waits for them. It calls work(0) itself, even if n is 0. The
// spawn callback must run each other call in a new goroutine.
// It is a parameter because deterministic packages, such as segments, must not start goroutines themselves.
func All(spawn func(func()), n int, work func(i int)) {
	var others sync.WaitGroup
	for i := 1; i < n; i++ {
		others.Add(1)
		spawn(func() {
			defer others.Done()
			work(i)
		})
	}
	work(0)
	others.Wait()
}

// Signal wakes the goroutine that receives from it. It holds at most one pending wake-up.
type Signal chan struct{}

// NewSignal returns a Signal without a pending wake-up.
func NewSignal() Signal { return make(Signal, 1) }

// Notify wakes the receiver, now or when it next waits. It never blocks.
func (s Signal) Notify() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Closed reports whether c is closed, without blocking. Nothing must ever be sent on c.
func Closed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
