//go:build !linux

package admission

func yieldThread() {}
