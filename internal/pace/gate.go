package pace

import (
	"runtime"
	"runtime/metrics"
	"time"

	"golang.org/x/time/rate"
)

const (
	// A gate holds back one connection for at most gateSteps pauses of gateStep.
	gateStep, gateSteps = time.Millisecond, 5
	// All pauses come out of gateBudget, which refills at gateShare seconds per second. Without a budget, a node that is
	// always busy would accept connections so slowly that its clients would keep timing out.
	gateBudget, gateShare = 5 * time.Second, 0.1
)

// NewGate returns a function that a listener calls for each new connection, from one goroutine. The function
// pauses while goroutines are queued for the processors. A crowd then waits in the kernel's backlog, where it
// doesn't delay publishers.
func NewGate() (wait func()) { return newGate(busy) }

func newGate(busy func() bool) (wait func()) {
	budget := rate.NewLimiter(rate.Limit(gateShare*float64(time.Second/time.Microsecond)), int(gateBudget.Microseconds()))
	return func() {
		for i := 0; i < gateSteps && budget.Tokens() > 0 && busy(); i++ {
			start := time.Now()
			time.Sleep(gateStep)
			budget.ReserveN(time.Now(), int(time.Since(start).Microseconds()))
		}
	}
}

// busy reports whether at least one goroutine per processor is waiting to run.
func busy() bool {
	queued := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(queued)
	return queued[0].Value.Uint64() >= uint64(runtime.GOMAXPROCS(0))
}
