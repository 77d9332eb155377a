//go:build !linux

// On Linux, these functions give the tip's ring memory in huge pages, outside the Go heap. If Map returns nil, the tip
// uses the heap instead.

package memory

// Map returns nil on this system.
func Map(int64) (usable, mapped []byte) { return nil, nil }

// Unmap does nothing on this system.
func Unmap([]byte) {}
