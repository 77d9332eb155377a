package compactor

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
)

// TestThrottle lets two jobs read 64 MiB each. The clock is simulated.
func TestThrottle(t *testing.T) {
	for _, c := range []struct {
		name     string
		rate     int64
		pressure Pressure
		want     time.Duration
	}{
		{"jobs share the gentle rate", 0, Pressure{}, 2 * time.Second},
		{"which ends when merges wait", 0, Pressure{Busy: true}, 0},
		{"or are urgent", 0, Pressure{Urgent: true}, 0},
		{"the operator's rate", 16 * mib, Pressure{}, 8 * time.Second},
		{"holds when merges wait", 16 * mib, Pressure{Busy: true}, 8 * time.Second},
		{"until they are urgent", 16 * mib, Pressure{Busy: true, Urgent: true}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				throttle := NewThrottle(c.rate, func() Pressure { return c.pressure })
				begin := time.Now()

				var jobs sync.WaitGroup
				for range 2 {
					jobs.Go(func() {
						for range 64 {
							_ = throttle.Wait(t.Context(), mib)
						}
					})
				}

				jobs.Wait()
				must.Equal(t, time.Since(begin).Round(time.Millisecond), c.want)
			})
		})
	}
}
