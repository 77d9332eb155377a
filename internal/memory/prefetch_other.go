//go:build !amd64 && !arm64

package memory

import "unsafe"

// On amd64 and arm64, these functions load records into the CPU cache before a reader copies them. That only affects
// speed, so empty functions are correct here.

// Prefetch does nothing on this CPU.
func Prefetch(unsafe.Pointer) {}

// PrefetchBytes does nothing on this CPU.
func PrefetchBytes(uintptr, int) {}

// PrefetchRecords does nothing on this CPU.
func PrefetchRecords(uintptr, []uint32, int) {}

// PrefetchRecordsL2 does nothing on this CPU.
func PrefetchRecordsL2(uintptr, []uint32, int) {}
