package compactor

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/segments"
)

// TestThrottle copies 64 MiB at a rate of 64 MiB/s, while segments of 1 MiB arrive. The clock is simulated.
func TestThrottle(t *testing.T) {
	for _, c := range []struct {
		name              string
		backlog, segments int
		perSecond         int // segments
		least, most       time.Duration
	}{
		{"idle", 32, 0, 1, time.Second, time.Second},
		{"light load", 32, 1000, 2, 1100 * time.Millisecond, 1200 * time.Millisecond},
		{"a burst of 2 s goes first", 32, 64, 32, 2900 * time.Millisecond, 3200 * time.Millisecond},
		{"a long burst doesn't", 32, 1000, 32, 3 * time.Second, 3200 * time.Millisecond},
		{"far behind", 129, 0, 1, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				manifest := func() (m segments.Manifest) {
					for i := range uint64(min(int(time.Since(begin).Seconds()*float64(c.perSecond)), c.segments)) {
						m.Files = append(m.Files, segments.FileMeta{First: i + 1, Last: i + 1, Bytes: mib})
					}
					return m
				}
				urgent := func() bool { return c.backlog+len(manifest().Files) > 128 }
				throttle := NewThrottle(64*mib, urgent, manifest)
				throttle.BeginJob()
				for range 64 {
					if err := throttle.Wait(t.Context(), mib); err != nil {
						t.Fatal(err)
					}
				}
				if took := time.Since(begin).Round(time.Millisecond); took < c.least || took > c.most {
					t.Errorf("took %v, want %v to %v", took, c.least, c.most)
				}
			})
		})
	}
}

// TestJobsShareTheRate lets two jobs copy 64 MiB each, at a rate of 64 MiB/s.
func TestJobsShareTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		throttle := NewThrottle(64*mib, func() bool { return false }, func() (m segments.Manifest) { return m })
		begin := time.Now()

		var jobs sync.WaitGroup
		for range 2 {
			jobs.Go(func() {
				throttle.BeginJob()
				for range 64 {
					_ = throttle.Wait(t.Context(), mib)
				}
			})
		}

		jobs.Wait()
		if took := time.Since(begin).Round(time.Millisecond); took != 2*time.Second {
			t.Errorf("took %v", took)
		}
	})
}
