package admission

import "syscall"

// yieldThread offers the core to other processes. A long task calls it between two time slices.
func yieldThread() { _, _, _ = syscall.RawSyscall(syscall.SYS_SCHED_YIELD, 0, 0, 0) }
