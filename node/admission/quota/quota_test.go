package quota

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
)

func bytesOf(token string, perSecond uint64, amount int64) Cost {
	return Cost{access.Limit{Scope: access.Scope{Token: token}, Quota: access.Quota{Bytes: perSecond}}, Bytes, amount}
}

// TestRate lets many callers use one quota for 100 s of virtual time, with requests that are smaller and
// larger than the burst.
func TestRate(t *testing.T) {
	for _, size := range []int64{100, 1000, 7000} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Second)
			defer cancel()
			var m Meter
			var used atomic.Int64
			var callers sync.WaitGroup
			for range 8 {
				callers.Go(func() {
					for m.Take(ctx, time.Hour, []Cost{bytesOf("child", 5000, size), bytesOf("parent", 1000, size)}) == nil {
						used.Add(size)
					}
				})
			}
			callers.Wait()
			if got := used.Load(); got < 100_000 || got > 101_000+size {
				t.Errorf("requests of %d bytes: %d bytes passed in 100 s at 1000 per second", size, got)
			}
		})
	}
}

func TestDebt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		for _, step := range []struct {
			what  string
			costs []Cost
			want  error
		}{
			{"a large request", []Cost{bytesOf("a", 1, 1e6)}, nil},
			{"the next one", []Cost{bytesOf("b", 1, 1e6), bytesOf("a", 1, 1)}, ErrExceeded},
			{"a quota that the refused request didn't use", []Cost{bytesOf("b", 1, 1)}, nil},
			{"after a sweep", []Cost{bytesOf("a", 1, 1)}, ErrExceeded},
			{"after the quota was raised", []Cost{bytesOf("a", 1e5, 0)}, nil},
		} {
			if err := m.Take(t.Context(), 2*sweepEvery, step.costs); !errors.Is(err, step.want) {
				t.Errorf("%s: got %v, want %v", step.what, err, step.want)
			}
		}
	})
}

// TestBoundedDebt mixes huge and small requests. The small ones never wait long, and the rate still holds.
func TestBoundedDebt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, huge, small = 100, 65_536, 50
		var m Meter
		used, hugePassed := 0, 0

		for start := time.Now(); time.Since(start) < time.Hour; time.Sleep(time.Second) {
			if m.Take(t.Context(), 0, []Cost{bytesOf("a", rate, huge)}) == nil {
				used += huge
				hugePassed++
			}
			if err := m.Take(t.Context(), maxDebt+time.Millisecond, []Cost{bytesOf("a", rate, small)}); err != nil {
				t.Fatalf("a small request after %v: %v", time.Since(start), err)
			}
			used += small
		}

		if used > rate*3601+huge || hugePassed < 2 {
			t.Errorf("%d bytes and %d huge requests passed in an hour at %d per second", used, hugePassed, rate)
		}
	})
}
