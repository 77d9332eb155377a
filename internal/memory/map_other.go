//go:build !linux

package memory

// Map returns nil on this system.
func Map(int64) (usable, mapped []byte) { return nil, nil }

// Unmap does nothing on this system.
func Unmap([]byte) {}
