package memory

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Map allocates memory of at least the given size in huge pages, outside the Go heap. It returns nil if the system
// refuses. To free the memory, pass the second result to Unmap.
//
// The tip keeps a large ring there. On the heap, the collector would let garbage grow to the size of the ring. Huge
// pages make its random reads faster, because the CPU must translate fewer addresses.
func Map(size int64) (usable, mapped []byte) {
	mapped, err := unix.Mmap(-1, 0, int(size)+HugePage, unix.PROT_READ|unix.PROT_WRITE,
		unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_NORESERVE)
	if err != nil {
		return nil, nil
	}
	_ = unix.Madvise(mapped, unix.MADV_HUGEPAGE) // small pages work too

	// The mapping has one huge page to spare, so that the usable part can begin at a multiple of HugePage.
	return mapped[-uintptr(unsafe.Pointer(unsafe.SliceData(mapped)))%HugePage:], mapped
}

// Unmap frees what Map returned.
func Unmap(mapped []byte) { _ = unix.Munmap(mapped) }
