package compaction

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/compactor"
	"chorale/internal/must"
)

// TestPressure lets bulk publishers send batches of 1 MiB for a minute of virtual time. Together they must get the rate
// of the limit, however many they are, while a single small message passes.
func TestPressure(t *testing.T) {
	for _, c := range []struct {
		publishers, mibPerSecond int64
		warns                    bool
	}{
		{1, 32, false},
		{8, 32, false},
		{1, 8, false},
		{8, 4, true},
		{1, 4, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var p Pressure
			p.Set(compactor.Pressure{PublishRate: c.mibPerSecond << 20})
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			var batches atomic.Int64
			var bulk sync.WaitGroup
			for range c.publishers {
				bulk.Go(func() {
					for ctx.Err() == nil {
						p.Wait(ctx, 1<<20)
						batches.Add(1)
					}
				})
			}

			synctest.Wait()
			began := time.Now()
			p.Wait(ctx, 200)
			if time.Since(began) > 0 {
				t.Errorf("%+v: a small message has waited for %v", c, time.Since(began))
			}

			bulk.Wait()
			if got := batches.Load() / 60; got != c.mibPerSecond || (p.Warning() != "") != c.warns {
				t.Errorf("%+v: got %d MiB/s, and the warning %q", c, got, p.Warning())
			}
		})
	}
}

func TestSmallBatchesHaveTheSameLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pressure
		p.Set(compactor.Pressure{PublishRate: 4 << 20})

		began := time.Now()
		for range (4 << 20) / 256 {
			p.Wait(t.Context(), 256)
		}
		if took := time.Since(began).Round(10 * time.Millisecond); took != time.Second {
			t.Errorf("4 MiB took %v", took)
		}
	})
}

func TestCostOfBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pressure
		after := func(d time.Duration, ranges, extra int) string {
			p.Set(compactor.Pressure{Ranges: ranges, ExtraRanges: extra})
			time.Sleep(d)
			return p.CostOfBacklog()
		}

		must.Equal(t, after(time.Hour, 19, 11), "")
		must.Equal(t, after(59*time.Second, 20, 12), "")
		must.Equal(t, after(time.Second, 19, 11), "") // the minute begins again
		must.Equal(t, after(59*time.Second, 20, 12), "")

		got := after(time.Second, 28, 20)
		for _, want := range []string{"for 1m0s", "has 28 segments and runs", "instead of 8", "3.5 times the disk reads"} {
			if !strings.Contains(got, want) {
				t.Errorf("got %q, want it to say %q", got, want)
			}
		}
		must.Equal(t, after(0, 8, 0), "")
	})
}
