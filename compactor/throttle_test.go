package compactor

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// TestThrottle copies 64 MiB at a rate of 64 MiB/s, while messages arrive. The clock is simulated.
func TestThrottle(t *testing.T) {
	const never = time.Hour
	for _, c := range []struct {
		name               string
		mibPerSecond       float64
		loadEnds, urgentAt time.Duration
		least, most        time.Duration
	}{
		{"idle", 0, never, never, time.Second, time.Second},
		{"light load", 2, never, never, 1100 * time.Millisecond, 1200 * time.Millisecond},
		{"a burst of 2 s goes first", 32, 2 * time.Second, never, 3900 * time.Millisecond, 4100 * time.Millisecond},
		{"a faster one leaves no more debt", 900, 2 * time.Second, never, 3900 * time.Millisecond, 4100 * time.Millisecond},
		{"an urgent job begins soon", 900, never, 3100 * time.Millisecond, 3100 * time.Millisecond, 3200 * time.Millisecond},
		{"far behind", 0, never, 0, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				published := func() int64 {
					return 1<<40 + int64(min(time.Since(begin), c.loadEnds).Seconds()*c.mibPerSecond*mib)
				}
				urgent := func() bool { return time.Since(begin) >= c.urgentAt }
				throttle := NewThrottle(64*mib, urgent, published)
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
		throttle := NewThrottle(64*mib, func() bool { return false }, func() int64 { return 0 })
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
