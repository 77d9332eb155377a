package rpc

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// maxHold is how long one read can keep its slot. Without this limit, a stalled client would block the others.
	maxHold = 20 * time.Millisecond
	// maxWait is how long a recovery waits for a slot. After that, it reads without a slot, because its client expects a
	// response every api.ProgressInterval.
	maxWait = time.Second
	// publishPause is how long the limit stays in effect after the last publish.
	publishPause = time.Second
)

// limiter limits how many recoveries (subscriptions that are catching up) read and send at the same time. This keeps them
// from taking the processors away from publishers. Slots are granted in the order of arrival.
//
// While recoveries are queued, a slot stays unused after each read for as long as the read took. gRPC and the kernel are
// still sending the response during that time.
type limiter struct {
	slots   *semaphore.Weighted
	waiting atomic.Int64 // number of recoveries that wait for a slot
	// lastPublish returns the time of the newest message.
	lastPublish func() time.Time
	waited      func(time.Duration)
}

// newLimiter returns a limiter with n slots; 0 means all processors but one. The callback "waited" receives the time
// that each read spent waiting for a slot.
func newLimiter(n int, lastPublish func() time.Time, waited func(time.Duration)) *limiter {
	if n == 0 {
		n = max(runtime.GOMAXPROCS(0)-1, 1)
	}
	return &limiter{slots: semaphore.NewWeighted(int64(n)), lastPublish: lastPublish, waited: waited}
}

// acquire waits for a slot, and fails only if ctx ends. The caller must call release after sending its response.
func (l *limiter) acquire(ctx context.Context) (release func(), err error) {
	if time.Since(l.lastPublish()) > publishPause {
		return func() {}, ctx.Err()
	}
	start := time.Now()
	wait, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	l.waiting.Add(1)
	err = l.slots.Acquire(wait, 1)
	l.waiting.Add(-1)
	l.waited(time.Since(start))
	if err != nil {
		return func() {}, ctx.Err()
	}
	free := sync.OnceFunc(func() { l.slots.Release(1) })
	late := time.AfterFunc(maxHold, free)
	granted := time.Now()
	return func() {
		if held := time.Since(granted); l.waiting.Load() > 0 {
			late.Reset(min(held, maxHold-held))
			return
		}
		late.Stop()
		free()
	}, nil
}
