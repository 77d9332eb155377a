package admission

import "syscall"

// yieldThread offers the core to other processes. A long task calls it between two time slices.
// Admission control sees only this process. Without the yield, a proxy or another node on the same machine would wait
// for milliseconds while recoveries keep all cores busy.
func yieldThread() { _, _, _ = syscall.RawSyscall(syscall.SYS_SCHED_YIELD, 0, 0, 0) }
