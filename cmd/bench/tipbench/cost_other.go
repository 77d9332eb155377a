//go:build !linux

package tipbench

import "time"

var started = time.Now()

// threadTime falls back to wall-clock time, because the per-thread CPU clock is used only on Linux. The benchmarks
// subtract two readings to get a worker's CPU time. Here, that also includes its waits for a processor.
func threadTime() time.Duration { return time.Since(started) }
