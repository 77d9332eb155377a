package tip

import (
	"runtime"
	"testing"

	"chorale/internal/message"
)

// TestPartitionsLeaveNothingBehind checks that the index of many short-lived partitions is freed once the
// ring has evicted them.
func TestPartitionsLeaveNothingBehind(t *testing.T) {
	const partitions = 20_000
	tip, r := New(1<<20), message.NewRecord(message.Draft{}, 0, 1, 0, 1)
	fill := func(n int, partition func(i int) int) (heap int64) {
		for i := range n {
			r.Stamp(0, tip.Head()+1, 0, 1)
			tip.Append(uint32(partition(i)), r, false)
			tip.Publish()
		}
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	few := func(i int) int { return i % 100 }
	before := fill(50_000, few)
	full := fill(partitions, func(i int) int { return 100 + i })
	after := fill(200_000, few)
	if after-before > (full-before)/4 {
		t.Errorf("the heap had %d bytes, grew to %d, and still has %d", before, full, after)
	}
	runtime.KeepAlive(tip)
}
