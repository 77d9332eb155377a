//go:build !linux

package admission

// yieldThread does nothing here. On Linux, it offers the core to other processes between two time slices.
func yieldThread() {}
