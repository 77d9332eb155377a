package segments

import (
	"slices"
	"sort"
	"sync/atomic"

	"chorale/internal/message"
)

// memtable holds consecutive messages until the manifest has their file. One goroutine appends. Readers take
// no lock, but may only read up to the published seq (History.End), and only within m.use; see chunks.go.
type memtable struct {
	serial uint64 // number of the memtable, from 1
	first  uint64
	chunks atomic.Pointer[[]chunk]
	users  atomic.Int64
	pool   *chunkPool
	drops  uint64 // pool.drops when the memtable was created

	// Only the appending goroutine accesses these fields until the memtable is sealed. After that, they never change.
	count               uint64
	bytes               int64 // of padded records
	used                int   // bytes used in the last chunk
	firstTime, lastTime int64
	// name returns the name of a topic, even after it is forgotten. It is set when the memtable is sealed.
	name func(topic uint32) string

	// Guarded by History.mu.
	sealed bool
	file   *file // nil until the memtable has been written
}

// chunk is a buffer of records. Records never move. To add a chunk, the memtable copies its list of chunks.
// So a reader can keep using the list that it has loaded.
type chunk struct {
	first uint64 // seq of its first record
	bytes []byte
	used  int // set when the next chunk is added
}

func newMemtable(serial, first uint64, pool *chunkPool) *memtable {
	m := &memtable{serial: serial, first: first, pool: pool, drops: pool.drops.Load()}
	m.chunks.Store(new([]chunk))
	m.users.Store(1) // the view
	return m
}

// append copies the next record, whose message has the given time. It returns the copy.
func (m *memtable) append(r message.Record, time int64) message.Record {
	n := message.Stride(len(r))
	chunks := *m.chunks.Load()
	if len(chunks) == 0 || m.used+n > len(chunks[len(chunks)-1].bytes) {
		chunks = m.grow(m.first+m.count, n)
	}
	copied := chunks[len(chunks)-1].bytes[m.used:][:len(r)]
	copy(copied, r)

	if m.count == 0 {
		m.firstTime = time
	}
	m.lastTime = time
	m.used += n
	m.bytes += int64(n)
	m.count++
	return copied
}

// grow adds a chunk of at least n bytes, and returns all chunks.
func (m *memtable) grow(first uint64, n int) []chunk {
	old := *m.chunks.Load()
	chunks := slices.Concat(old, []chunk{{first: first, bytes: m.pool.get(len(old), n)}})
	if len(old) > 0 {
		chunks[len(old)-1].used = m.used
	}

	m.used = 0
	m.chunks.Store(&chunks)
	return chunks
}

// last returns the seq of the last message. While the memtable is open, only the appending goroutine may call it.
func (m *memtable) last() uint64 { return m.first + m.count - 1 }

func (m *memtable) memoryBytes() (n int64) {
	for _, c := range *m.chunks.Load() {
		n += int64(len(c.bytes))
	}
	return n
}

// recordPos is the position of a record in a memtable. The zero value points to the first record.
type recordPos struct{ chunk, off uint32 }

// at returns the padded record at p, and the position of the next one.
func (m *memtable) at(p recordPos) (padded []byte, next recordPos) {
	chunks := *m.chunks.Load()
	// Only now is it certain whether the record is in the next chunk: when p was computed, its chunk could still grow.
	if int(p.chunk)+1 < len(chunks) && int(p.off) == chunks[p.chunk].used {
		p = recordPos{chunk: p.chunk + 1}
	}
	b := chunks[p.chunk].bytes[p.off:]
	n := message.Stride(message.Record(b).Size())
	return b[:n:n], recordPos{p.chunk, p.off + uint32(n)}
}

// seek returns the position of a message.
func (m *memtable) seek(seq uint64) recordPos {
	chunks := *m.chunks.Load()
	i := sort.Search(len(chunks), func(i int) bool { return chunks[i].first > seq }) - 1
	p := recordPos{chunk: uint32(i)}
	for at := chunks[i].first; at < seq; at++ {
		_, p = m.at(p)
	}
	return p
}

// seekTime returns the highest seq <= last whose time is before t, or m.first-1 if there is no such message.
func (m *memtable) seekTime(t int64, last uint64) uint64 {
	chunks := *m.chunks.Load()
	n := sort.Search(len(chunks), func(i int) bool {
		return chunks[i].first > last || message.Record(chunks[i].bytes).Time() >= t
	})
	if n == 0 {
		return m.first - 1
	}

	seq := chunks[n-1].first
	for p := (recordPos{chunk: uint32(n - 1)}); seq <= last; seq++ {
		var b []byte
		if b, p = m.at(p); message.Record(b).Time() >= t {
			break
		}
	}
	return seq - 1
}

// records returns the padded records of each chunk.
func (m *memtable) records() [][]byte {
	chunks := *m.chunks.Load()
	out := make([][]byte, 0, len(chunks))
	for i, c := range chunks {
		end := c.used
		if i == len(chunks)-1 {
			end = m.used
		}
		out = append(out, c.bytes[:end:end])
	}
	return out
}
