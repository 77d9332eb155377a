package main

import (
	"runtime"
	"syscall"
	"time"
)

// relaxTimers lets the kernel fire this process's timers up to 2 ms late. Otherwise, while the node is active, Go's
// monitor thread wakes every 20 to 70 µs, and takes a core away from other threads. With more than two cores,
// relaxTimers does nothing, because late timers could leave cores idle. See node/consensus/DESIGN.md.
func relaxTimers() {
	if runtime.GOMAXPROCS(0) <= 2 {
		// The call fails in a binary with cgo. That only costs speed.
		_, _, _ = syscall.AllThreadsSyscall(syscall.SYS_PRCTL, syscall.PR_SET_TIMERSLACK, uintptr(2*time.Millisecond), 0)
	}
}
