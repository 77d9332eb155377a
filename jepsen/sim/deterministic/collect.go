package deterministic

import (
	"runtime"
	"sync"
	"testing/synctest"
	"time"
)

// collectAbove is the smallest heap size that triggers a collection. The heap must also have
// doubled since the last one.
const collectAbove = 48 << 20

// Collect starts a goroutine that collects garbage only while all other goroutines are blocked, so that collections
// don't change the order in which goroutines run. Call the returned function to stop collecting.
//
// A simulation must repeat exactly for its seed, so its process runs with automatic collection off (see Run). It calls
// Collect inside its synctest bubble, where the interval below is virtual time.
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
			runtime.ReadMemStats(&m)
			if m.HeapAlloc <= above {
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
