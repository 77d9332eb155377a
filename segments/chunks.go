package segments

import "sync"

// This file lets memtables reuse their memory. Otherwise each byte that is published would become garbage, and the
// collector would run twice as often.
//
// The rule: a memtable counts its users. The current view is one, and so is each reader, builder or snapshot while it
// looks at records. The last user to leave passes the chunks on. A reader can have an old view, whose memtable has no
// users any more. It then fails to acquire that memtable, and continues with the current view. A user that never
// releases a memtable only leaves its chunks to the collector.

// A memtable's first chunk has firstChunkBytes. Each is twice as large as the one before, up to 1 MiB.
const firstChunkBytes, chunkSizes = 16 << 10, 7

// freeChunks has a pool of *[]byte for each size. The collector empties the pools of an idle node.
var freeChunks [chunkSizes]sync.Pool

// newChunk returns zeroed memory for a memtable's chunk with the given number. It has at least n bytes.
func newChunk(number, n int) []byte {
	class := min(number, chunkSizes-1)
	size := firstChunkBytes << class
	if n <= size {
		if b, ok := freeChunks[class].Get().(*[]byte); ok {
			clear(*b) // padding must be zero, and the unused end must not keep messages that are erased later
			return *b
		}
	}
	return make([]byte, max(n, size))
}

// acquire adds a user. It returns false if the memtable has left the view, and its records are gone.
func (m *memtable) acquire() bool {
	for n := m.users.Load(); n > 0; n = m.users.Load() {
		if m.users.CompareAndSwap(n, n+1) {
			return true
		}
	}
	return false
}

// release removes a user, which must not look at the records any more.
func (m *memtable) release() {
	if m.users.Add(-1) > 0 {
		return
	}
	for number, c := range *m.chunks.Load() {
		if class := min(number, chunkSizes-1); len(c.bytes) == firstChunkBytes<<class {
			freeChunks[class].Put(&c.bytes)
		}
	}
}
