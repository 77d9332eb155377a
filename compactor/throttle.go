package compactor

import (
	"context"
	"sync/atomic"

	"chorale/internal/disk"
	"chorale/segments"
)

const (
	// Each new segment uses publishWeight times its size of a job's rate. So a job stands still while segments arrive
	// at 1/publishWeight of that rate, or faster.
	publishWeight = 4
	// A job runs at full speed if it would take more than this many jobs to clear the backlog.
	patientJobs = 4
)

// Throttle paces one job. The job shares a rate with publishers, who go first. So a burst of messages doesn't compete
// with merges, and these catch up afterwards. If the backlog has grown large, there is no limit. A Throttle is safe for
// concurrent use.
type Throttle struct {
	limiter  disk.Limiter
	manifest func() segments.Manifest
	start    uint64        // end of the manifest when the job started
	capacity int           // how many segments may arrive after that, before the backlog is large
	charged  atomic.Uint64 // end of the newest segment that has used the rate
}

// NewThrottle returns a throttle for a job that starts now. The rate is in bytes per second, and 0 means no limit.
// backlog is the current result of Backlog, in ranges. The callback returns the current manifest.
func NewThrottle(rate int64, s Settings, backlog int, manifest func() segments.Manifest) *Throttle {
	t := &Throttle{limiter: disk.NewLimiter(rate), manifest: manifest, start: manifest().End()}
	t.capacity = patientJobs*s.FanOut - backlog
	t.charged.Store(t.start)
	return t
}

// Behind reports whether the backlog has grown so large that the job must run at full speed.
// It counts the files after t.start. Only one job runs at a time, so these are all new segments.
func (t *Throttle) Behind() bool {
	m := t.manifest()
	return len(m.Files[m.Find(t.start+1):]) > t.capacity
}

// Wait blocks until the job may read or write this many bytes. It implements Pace, and fails only if ctx ends.
func (t *Throttle) Wait(ctx context.Context, bytes int64) error {
	for !t.Behind() {
		m := t.manifest()
		arrived := m.Files[m.Find(t.start+1):]
		if len(arrived) == 0 || t.charged.Swap(m.End()) == m.End() {
			return t.limiter.Wait(ctx, bytes)
		}

		// Only the newest segment counts, so that a burst leaves no debt to wait for.
		if err := t.limiter.Wait(ctx, publishWeight*arrived[len(arrived)-1].Bytes); err != nil {
			return err
		}
	}
	return ctx.Err()
}
