//go:build !linux

package admission

// yieldThread does nothing here. On Linux, it offers the core to other processes between two time slices.
// A long task, such as a recovery, calls it because admission control can't see those processes. It only shortens
// their waits, so other systems can do without it.
func yieldThread() {}
