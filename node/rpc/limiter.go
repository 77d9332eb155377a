package rpc

import (
	"context"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// maxHold is how long one read can keep its slot. Otherwise a client that doesn't read would block the others.
	maxHold = 20 * time.Millisecond
	// maxWait is how long a recovery waits for a slot before it reads without one. Its client expects a response every
	// api.ProgressInterval.
	maxWait = time.Second
	// The limit ends when nothing was published for publishPause.
	publishPause = time.Second
)

// limiter limits how many recoveries read and send at the same time while messages are published. Otherwise many
// clients that recover at once take the processors away from publishers. The longest waiter is served first.
type limiter struct {
	slots *semaphore.Weighted
	// lastPublish returns the time of the newest message.
	lastPublish func() time.Time
	waited      func(time.Duration)
}

// newLimiter returns a limiter with n slots; 0 means half of the processors. It calls waited with the time that each
// limited read has waited.
func newLimiter(n int, lastPublish func() time.Time, waited func(time.Duration)) *limiter {
	if n == 0 {
		n = max(runtime.GOMAXPROCS(0)/2, 1)
	}
	return &limiter{semaphore.NewWeighted(int64(n)), lastPublish, waited}
}

// acquire waits for a slot. The caller must call release after it has sent what it read. It fails only if ctx ends.
func (l *limiter) acquire(ctx context.Context) (release func(), err error) {
	if time.Since(l.lastPublish()) > publishPause {
		return func() {}, ctx.Err()
	}
	start := time.Now()
	wait, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	err = l.slots.Acquire(wait, 1)
	l.waited(time.Since(start))
	if err != nil {
		return func() {}, ctx.Err()
	}
	free := sync.OnceFunc(func() { l.slots.Release(1) })
	late := time.AfterFunc(maxHold, free)
	return func() { late.Stop(); free() }, nil
}
