package fixed

import (
	"runtime"
	"sync"
	"testing/synctest"
	"time"
)

// collectAbove is the heap size above which Collect runs the garbage collector. After a collection, it waits until the
// heap has doubled.
const collectAbove = 48 << 20

// Collect collects garbage when all other goroutines are blocked, so that it doesn't change their order. Call stop to end it.
func Collect() (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		above := uint64(collectAbove)
		for {
			select {
			case <-done:
				return
			case <-time.After(500 * time.Millisecond):
			}
			synctest.Wait()
			var m runtime.MemStats
			if runtime.ReadMemStats(&m); m.HeapAlloc <= above {
				continue
			}
			runtime.GC()
			runtime.ReadMemStats(&m)
			above = max(collectAbove, 2*m.HeapAlloc)
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}
