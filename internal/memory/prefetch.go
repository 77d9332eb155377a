//go:build amd64 || arm64

package memory

import "unsafe"

// These functions are written in assembly. They ask the CPU to load memory into its cache, and don't wait for it.
// Readers of the tip and of files call them for the records that they will copy next.
//
// A prefetch is only a hint, so it is safe with any address, even an invalid one.

// Prefetch loads the cache line at p.
//
//go:noescape
func Prefetch(p unsafe.Pointer)

// PrefetchBytes loads n bytes starting at p.
func PrefetchBytes(p uintptr, n int)

// PrefetchRecords loads the first bytes of several records. Record i starts at base+8*units[i].
// Records are aligned to 8 bytes, so their offsets count in that unit.
//
//go:noescape
func PrefetchRecords(base uintptr, units []uint32, bytes int)

// PrefetchRecordsL2 is like PrefetchRecords, but loads into the L2 cache, which can have more loads in flight.
//
//go:noescape
func PrefetchRecordsL2(base uintptr, units []uint32, bytes int)
