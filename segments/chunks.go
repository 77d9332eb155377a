package segments

import (
	"slices"
	"sync"
	"sync/atomic"
)

// This file lets memtables reuse their memory. Otherwise each byte that is published would become garbage, and the
// collector would run twice as often.
//
// The rule: a memtable counts its users. The current view is one, and so is each reader, builder or snapshot while it
// looks at records. The last user to leave passes the chunks on. A reader can have an old view, whose memtable has no
// users any more. It then fails to acquire that memtable, and continues with the current view. A user that never
// releases a memtable only leaves its chunks to the collector.

// A memtable's first chunk has firstChunkBytes. Each is twice as large as the one before, up to 1 MiB.
const firstChunkBytes, chunkSizes = 16 << 10, 7

// mostFreeBytes has room for the chunks of a memtable of the default size. The collector gets any others, so a node
// doesn't keep the memory of its highest load.
const mostFreeBytes = 18 << 20

// chunkPool has the chunks of former memtables. The zero value is empty. It is safe for concurrent use.
type chunkPool struct {
	mu    sync.Mutex
	free  [chunkSizes][][]byte // by size
	bytes int
	drops atomic.Uint64 // counts the calls of drop
}

// get returns zeroed memory for a memtable's chunk with the given number. It has at least n bytes.
func (p *chunkPool) get(number, n int) []byte {
	class := min(number, chunkSizes-1)
	size := firstChunkBytes << class
	if n > size {
		return make([]byte, n)
	}

	b := p.take(class)
	if b == nil {
		return make([]byte, size)
	}
	clear(b) // padding must be zero, and the unused end must not keep messages that are erased later
	return b
}

func (p *chunkPool) take(class int) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.free[class]) - 1
	if last < 0 {
		return nil
	}

	b := p.free[class][last]
	p.free[class] = slices.Delete(p.free[class], last, last+1)
	p.bytes -= len(b)
	return b
}

// put takes the chunks of a memtable, given p.drops at its creation.
func (p *chunkPool) put(chunks []chunk, drops uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if drops != p.drops.Load() {
		return
	}

	for number, c := range chunks {
		class := min(number, chunkSizes-1)
		if len(c.bytes) == firstChunkBytes<<class && p.bytes+len(c.bytes) <= mostFreeBytes {
			p.free[class] = append(p.free[class], c.bytes)
			p.bytes += len(c.bytes)
		}
	}
}

// drop leaves all chunks to the collector. That includes those of today's memtables: a snapshot can hold one with
// erased messages, and release it later.
func (p *chunkPool) drop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free, p.bytes = [chunkSizes][][]byte{}, 0
	p.drops.Add(1)
}

// use calls read while the records can't be reused. It returns false instead if they are gone; see acquire.
func (m *memtable) use(read func()) bool {
	if !m.acquire() {
		return false
	}
	defer m.release()
	read()
	return true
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
	if m.users.Add(-1) == 0 {
		m.pool.put(*m.chunks.Load(), m.drops)
	}
}
