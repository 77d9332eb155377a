package compactor

import (
	"context"
	"sync/atomic"

	"chorale/internal/disk"
	"chorale/segments"
)

// Each new segment uses publishWeight times its size of a job's rate. So a job stands still while segments arrive at
// 1/publishWeight of that rate, or faster.
const publishWeight = 4

// Throttle paces all jobs of a node. They share a rate with publishers, who go first. So a burst of messages doesn't
// compete with merges, and these catch up afterwards. If the backlog has grown large, there is no limit. A Throttle is
// safe for concurrent use.
type Throttle struct {
	limiter  disk.Limiter
	urgent   func() bool
	manifest func() segments.Manifest
	charged  atomic.Uint64 // end of the newest segment that has used the rate
}

// NewThrottle returns a throttle for a rate in bytes per second, where 0 means no limit. The callbacks return
// Pressure.Urgent and the current manifest.
func NewThrottle(rate int64, urgent func() bool, manifest func() segments.Manifest) *Throttle {
	return &Throttle{limiter: disk.NewLimiter(rate), urgent: urgent, manifest: manifest}
}

// BeginJob must be called when a job starts. The job doesn't wait for the segments that were written before.
func (t *Throttle) BeginJob() { t.charged.Store(t.manifest().End()) }

// Wait blocks until a job may read or write this many bytes. It implements Pace, and fails only if ctx ends.
func (t *Throttle) Wait(ctx context.Context, bytes int64) error {
	for !t.urgent() {
		m := t.manifest()
		if t.charged.Swap(m.End()) == m.End() || len(m.Files) == 0 {
			return t.limiter.Wait(ctx, bytes)
		}

		// Only the newest segment counts, so that a burst leaves no debt to wait for.
		if err := t.limiter.Wait(ctx, publishWeight*m.Files[len(m.Files)-1].Bytes); err != nil {
			return err
		}
	}
	return ctx.Err()
}
