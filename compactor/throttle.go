package compactor

import (
	"context"
	"sync/atomic"

	"chorale/internal/disk"
)

const (
	// Each published byte uses publishWeight bytes of a job's rate. So a job stands still while messages arrive at
	// 1/publishWeight of that rate, or faster. The size of their files would be the wrong measure: payloads that
	// compress well make small files, but need the processors most.
	publishWeight = 4
	// chargedBytes is how many published bytes count at a time, so that a job soon notices that it has become urgent.
	chargedBytes = 1 << 20
	// mostOwedBytes limits the published bytes that have yet to count. So at the default rate, jobs resume a second after
	// a burst of any length. That second is left to its readers, and to the next burst.
	mostOwedBytes = 16 << 20
)

// Throttle paces all jobs of a node. They share a rate with publishers, who go first. So a burst of messages doesn't
// compete with merges, and these catch up afterwards. If the backlog has grown large, there is no limit. A Throttle is
// safe for concurrent use.
type Throttle struct {
	limiter   disk.Limiter
	urgent    func() bool
	published func() int64
	charged   atomic.Int64 // the part of the published bytes that has used the rate
}

// NewThrottle returns a throttle for a rate in bytes per second, where 0 means no limit. The callbacks return
// Pressure.Urgent, and how many bytes have been published so far. Refused messages must not count: they make no
// segments, so the job that they hold up would never become urgent.
func NewThrottle(rate int64, urgent func() bool, published func() int64) *Throttle {
	return &Throttle{limiter: disk.NewLimiter(rate), urgent: urgent, published: published}
}

// BeginJob must be called when a job starts. The job doesn't wait for the messages that were published before.
func (t *Throttle) BeginJob() { t.charged.Store(t.published()) }

// Wait blocks until a job may read or write this many bytes. It implements Pace, and fails only if ctx ends.
func (t *Throttle) Wait(ctx context.Context, bytes int64) error {
	for !t.urgent() {
		charged, published := t.charged.Load(), t.published()
		if published-charged < chargedBytes {
			return t.limiter.Wait(ctx, bytes)
		}
		if !t.charged.CompareAndSwap(charged, max(charged, published-mostOwedBytes)+chargedBytes) {
			continue // another store or job pays for these bytes
		}
		if err := t.limiter.Wait(ctx, publishWeight*chargedBytes); err != nil {
			return err
		}
	}
	return ctx.Err()
}
