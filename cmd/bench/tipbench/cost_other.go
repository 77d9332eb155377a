//go:build !linux

package tipbench

import "time"

var started = time.Now()

// threadTime falls back to wall-clock time, because the per-thread CPU clock is used only on Linux.
func threadTime() time.Duration { return time.Since(started) }
