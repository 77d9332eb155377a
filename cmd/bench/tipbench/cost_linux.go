package tipbench

import (
	"time"

	"golang.org/x/sys/unix"
)

// threadTime returns the processor time of this thread. The benchmarks subtract two readings to get a worker's cost
// without its waits for a processor. The goroutine must be locked to its thread between them.
func threadTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err) // every Linux has this clock
	}
	return time.Duration(t.Nano())
}
