// Package pace splits long computations into short bursts, so that they don't delay publishers.
//
// A publish passes through a dozen goroutines on several nodes. Each goroutine can wait for milliseconds if the
// processors are busy: Go has no priorities, and it hardly polls the network while it has other work.
package pace

import (
	"runtime"
	"time"
)

const (
	// burst is how long a computation runs without interruption.
	burst = 500 * time.Microsecond
	// If a step took longer than maxWork, it was probably waiting for something. The excess doesn't count as work.
	maxWork = 5 * time.Millisecond
)

// New returns a function that a computation calls between its steps, from one goroutine. A step should take less than
// 0.5 ms. After each burst of work, the function sleeps for the burst's duration multiplied by rest(). If rest returns
// 0, the function only lets other goroutines run.
func New(rest func() int) (yield func()) {
	resumed := time.Now()
	return func() {
		worked := time.Since(resumed)
		if worked < burst {
			return
		}
		if n := rest(); n > 0 {
			time.Sleep(time.Duration(n) * min(worked, maxWork))
		} else {
			runtime.Gosched()
		}
		resumed = time.Now()
	}
}
