//go:build amd64 || arm64

package memory

import "unsafe"

// None of these functions fault, whatever the address.

// Prefetch loads the cache line at p.
//
//go:noescape
func Prefetch(p unsafe.Pointer)

// PrefetchBytes loads n bytes starting at p.
func PrefetchBytes(p uintptr, n int)

// PrefetchRecords loads, for each unit, the given number of bytes starting at base+8*unit.
//
//go:noescape
func PrefetchRecords(base uintptr, units []uint32, bytes int)

// PrefetchRecordsL2 is like PrefetchRecords, but loads into the second-level cache, which allows more
// outstanding misses.
//
//go:noescape
func PrefetchRecordsL2(base uintptr, units []uint32, bytes int)
