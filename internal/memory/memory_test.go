package memory

import (
	"testing"
	"unsafe"
)

func TestMap(t *testing.T) {
	usable, mapped := Map(3*HugePage + 1)
	if mapped == nil {
		t.Skip("this system can't map memory")
	}
	defer Unmap(mapped)
	if at := uintptr(unsafe.Pointer(&usable[0])); at%HugePage != 0 {
		t.Errorf("starts at %#x", at)
	}
	usable[0], usable[3*HugePage] = 1, 1
}

// TestPrefetch checks that invalid addresses are no fault and that nothing is changed.
func TestPrefetch(t *testing.T) {
	b := make([]byte, 1000)
	base := uintptr(unsafe.Pointer(&b[0]))
	Prefetch(nil)
	Prefetch(unsafe.Pointer(&b[999]))
	PrefetchBytes(0, 100)
	PrefetchBytes(base, 0)
	PrefetchBytes(base+100, 5000)
	for _, records := range []func(uintptr, []uint32, int){PrefetchRecords, PrefetchRecordsL2} {
		records(base, nil, 100)
		records(base, []uint32{0, 50, 1 << 31}, 200)
		records(base-800, []uint32{100}, 0)
	}
	for i := range b {
		if b[i] != 0 {
			t.Fatalf("byte %d was changed", i)
		}
	}
}
