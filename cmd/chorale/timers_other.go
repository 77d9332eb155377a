//go:build !linux

package main

// relaxTimers does nothing here. On Linux, it lets timers fire a little late, to save wake-ups.
func relaxTimers() {}
