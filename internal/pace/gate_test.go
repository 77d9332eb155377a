package pace

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full := false
		wait := newGate(func() bool { return full })
		check := func(what string, calls int, least, most time.Duration) {
			t.Helper()
			start := time.Now()
			for range calls {
				wait()
			}
			if got := time.Since(start); got < least || got > most {
				t.Errorf("%s: %d calls took %v, want %v to %v", what, calls, got, least, most)
			}
		}
		check("idle", 1000, 0, 0)
		full = true
		check("busy", 1, 5*time.Millisecond, 5*time.Millisecond)
		check("always busy", 100_000, 5*time.Second, 6*time.Second)
		time.Sleep(time.Minute)
		check("busy after a break", 100, 500*time.Millisecond, 500*time.Millisecond)
	})
}

// TestBusy checks that the runtime has the metric, and that it counts goroutines that are waiting for a processor.
func TestBusy(t *testing.T) {
	var stop atomic.Bool
	var spinning sync.WaitGroup
	for range 10 * runtime.GOMAXPROCS(0) {
		spinning.Go(func() {
			for !stop.Load() {
			}
		})
	}
	if !busy() {
		t.Error("not busy with ten goroutines per processor")
	}
	stop.Store(true)
	spinning.Wait()
	for busy() { // the test times out if this never ends
		runtime.Gosched()
	}
}
