package tip

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

var (
	modelSeed  = flag.Uint64("model.seed", 1, "first seed of TestModel")
	modelSteps = flag.Int("model.steps", 1_000_000, "steps of TestModel, over all seeds")
)

// selection returns the topics of a table that match the filters.
func selection(t testing.TB, table *topic.Table, filters ...string) *topic.Selection {
	t.Helper()
	f, err := topic.ParseFilters(filters...)
	if err != nil {
		t.Fatal(err)
	}
	return topic.NewSelection(table, f)
}

// small returns a tip with index blocks of two, four and eight entries. Its filter indexes often reach their limit.
func small(ringBytes int64) *Tip {
	tip := New(ringBytes)
	tip.current.Load().pool.sizes = sizes{small: 2, medium: 4, large: 8, crowded: 24}
	tip.current.Load().filters.limit = ringBytes
	return tip
}

// withTiny adds index blocks of one entry to a small tip.
func withTiny(tip *Tip) *Tip {
	tip.current.Load().index.pool.sizes.tiny = 1
	return tip
}

// model has all messages in a slice.
type model struct {
	t          *testing.T
	rnd        *rand.Rand
	seed       uint64
	table      *topic.Table
	tip        *Tip
	first      uint64 // seq of records[0]
	records    []message.Record
	head       uint64   // published
	partitions []uint32 // of each record, when it was appended
	names      []string // the topic of each record, when it was appended
	last       map[uint32]uint64
	readers    []*modelReader
}

type modelReader struct {
	filters *topic.Filters
	reader  *Reader
	watcher *Watcher // nil for some readers
	scanned uint64
}

func (m *model) fatalf(format string, args ...any) {
	m.t.Helper()
	m.t.Fatalf("-model.seed=%d: "+format, append([]any{m.seed}, args...)...)
}

func (m *model) next() uint64 { return m.first + uint64(len(m.records)) }

func (m *model) append() {
	partition := m.rnd.IntN(1 + m.rnd.IntN(12)) // skewed
	name := fmt.Sprintf("t/%d/%d", partition, m.rnd.IntN(1+m.rnd.IntN(6)))
	if m.rnd.IntN(8) == 0 {
		name = fmt.Sprintf("s%d", m.rnd.IntN(3))
	}
	if m.rnd.IntN(40) == 0 {
		name = topic.Audit + "/" + name
	}
	size := m.rnd.IntN(60)
	switch m.rnd.IntN(60) {
	case 0:
		size = m.rnd.IntN(1000) // larger than a chunk
	case 1:
		if m.rnd.IntN(10) == 0 {
			size = m.rnd.IntN(6000) // larger than the ring
		}
	}
	payload := make([]byte, size)
	for i := range payload {
		payload[i] = byte(m.rnd.Uint32())
	}
	id, _ := m.table.InternAt([]byte(name), m.next())
	if m.rnd.IntN(20) == 0 {
		m.last[id] = 0 // as after a deletion, or when an id is used again
	}
	r := message.NewRecord(message.Draft{Payload: payload}, id, m.next(), m.last[id], 1)
	m.last[id] = r.Seq()
	m.tip.Append(m.table.Partition(id), r, topic.Reserved(name))
	m.records = append(m.records, r)
	m.names = append(m.names, name)
	m.partitions = append(m.partitions, m.table.Partition(id))
}

// forget deletes a topic, and frees its id for the next new one. Like a cursor, each reader then takes the new view of
// the topics, and keeps its watcher.
func (m *model) forget() {
	id := m.rnd.Uint32N(m.table.Len() + 1)
	name := m.table.Name(id)
	if name == "" {
		return
	}

	m.tip.Alert(name)
	m.table.Forget([]uint32{id}, m.next()-1)
	for _, r := range m.readers {
		m.openReader(r)
	}
}

// deleted reports whether the topic of a record was forgotten. The tip may return such a record to any reader, because
// the cursor drops it.
func (m *model) deleted(r message.Record) bool { return r.Seq() < m.table.View().First(r.Topic()) }

func (m *model) publish() {
	m.tip.Publish()
	m.head = m.next() - 1
	if got := m.tip.Head(); got != m.head {
		m.fatalf("head %d, want %d", got, m.head)
	}
	if m.head > 0 {
		if err := m.tip.Wait(context.Background(), m.head-1); err != nil {
			m.fatalf("wait: %v", err)
		}
	}
}

func (m *model) reset() {
	m.publish()
	// The second time, a reader may be at the head of an empty ring.
	for range 1 + m.rnd.IntN(2) {
		next := m.next() + uint64(m.rnd.IntN(3))*uint64(m.rnd.IntN(100))
		m.tip.Reset(next)
		m.first, m.head = next, next-1
		m.records, m.names = nil, nil
		m.partitions = nil
		for _, r := range m.readers {
			m.read(r)
		}
	}
}

// replace fills another tip from some message on, and replaces the tip with it.
func (m *model) replace() {
	m.publish()
	other := small(int64(MinBytes + m.rnd.IntN(8*MinBytes)))
	from := m.first + m.rnd.Uint64N(m.next()-m.first+1)
	other.Reset(from)
	for _, r := range m.records[from-m.first:] {
		i := r.Seq() - m.first
		other.Append(m.partitions[i], r, topic.Reserved(m.names[i]))
	}
	other.Publish()
	if m.rnd.IntN(4) == 0 {
		m.append()
		if m.tip.ReplaceWith(other) {
			m.fatalf("a tip was replaced by one that ends earlier")
		}
		return
	}
	if !m.tip.ReplaceWith(other) {
		m.fatalf("a tip was not replaced by one with the same end")
	}
	if m.tip.Head() != m.head || m.tip.First() < from {
		m.fatalf("the tip has %d to %d, want some from %d to %d", m.tip.First(), m.tip.Head(), from, m.head)
	}
}

var modelFilters = [][]string{
	{"**"}, {"t/**"}, {"t/1/**"}, {"t/0/0"}, {"t/*/1"}, {"s1", "s2"}, {"t/0/**", "t/3/2", "s0"}, {"t/7/3", "t/9/**"},
	{"none/at/all"}, {"*/t/**"}, {"**", "_audit/t/0/**"}, topic.Everything(),
	{"t/0/*", "t/*/0"}, {"*/*/*"}, {"_audit/**"},
}

func (m *model) subscribe() {
	f, err := topic.ParseFilters(modelFilters[m.rnd.IntN(len(modelFilters))]...)
	if err != nil {
		m.fatalf("%v", err)
	}
	if m.rnd.IntN(4) == 0 {
		f = f.InSlot(topic.Slot{Number: m.rnd.IntN(2), Count: 2 + m.rnd.IntN(2), KeyLevels: m.rnd.IntN(3)})
	}

	after := m.tip.First() - 1
	if span := m.head - min(after, m.head); span > 0 {
		after += m.rnd.Uint64N(span + 1)
	}
	if m.rnd.IntN(10) == 0 {
		after = m.rnd.Uint64N(m.next() + 20)
	}

	r := &modelReader{filters: f, scanned: after}
	if m.rnd.IntN(2) == 0 {
		r.watcher = m.tip.Watch(m.table, f)
	}
	m.openReader(r)

	if len(m.readers) < 6 {
		m.readers = append(m.readers, r)
		return
	}
	i := m.rnd.IntN(len(m.readers))
	if w := m.readers[i].watcher; w != nil {
		w.Close()
	}
	m.readers[i] = r
}

func (m *model) openReader(r *modelReader) {
	r.reader = m.tip.NewReader(topic.NewSelection(m.table, r.filters), r.scanned)
	r.reader.Use(r.watcher)
	if r.watcher == nil {
		r.reader.Force(Method(m.rnd.IntN(4)))
	}
}

func (m *model) read(r *modelReader) {
	if m.rnd.IntN(10) == 0 {
		r.scanned = max(r.scanned+m.rnd.Uint64N(12), 4) - 4
		r.reader.Seek(r.scanned)
	}
	limit := m.rnd.IntN(1 + m.rnd.IntN(3000))
	prefix := []byte("kept")
	dst, p, err := r.reader.Read(prefix, limit)
	if !bytes.HasPrefix(dst, prefix) {
		m.fatalf("dst was overwritten")
	}
	got, count, size := dst[len(prefix):], 0, 0
	seq := r.scanned + 1
	for ; seq <= p.Scanned && len(m.records) > 0; seq++ {
		if seq < m.first || seq > m.head {
			break
		}
		want := message.AppendPadded(nil, m.records[seq-m.first])
		selected := r.filters.Match(m.names[seq-m.first])
		if m.deleted(want) {
			selected = bytes.HasPrefix(got, want)
		}
		if !selected {
			continue
		}
		if size += len(want); size > limit && count > 0 {
			m.fatalf("%d bytes were delivered, the limit is %d", size, limit)
		}
		if !bytes.HasPrefix(got, want) {
			m.fatalf("%v, method %d: seq %d is not what was appended; read from %d to %d",
				r.filters.Canonical(), r.reader.method, seq, r.scanned+1, p.Scanned)
		}
		got = got[len(want):]
		count++
	}
	if len(got) > 0 || count != p.Count {
		m.fatalf("%v: %d bytes too many, %d messages expected, progress %+v", r.filters.Canonical(), len(got), count, p)
	}
	m.checkStop(r, p, err, limit-size)
	r.scanned = p.Scanned
	if err != nil {
		r.scanned = max(r.scanned, m.tip.First()-1)
		r.reader.Seek(r.scanned)
	}
}

// checkStop checks that a read ended for a reason: eviction, the head, or no room for the next message.
func (m *model) checkStop(r *modelReader, p message.Progress, err error, room int) {
	switch {
	case p.Scanned < r.scanned:
		m.fatalf("scanned went back from %d to %d", r.scanned, p.Scanned)
	case errors.Is(err, ErrEvicted):
		if p.Scanned+1 >= m.tip.First() && r.reader.gen == m.tip.current.Load() {
			m.fatalf("evicted at %d, the floor is %d", p.Scanned, m.tip.First())
		}
	case err != nil:
		m.fatalf("%v", err)
	case p.Scanned < m.head:
		seq := p.Scanned + 1
		for seq <= m.head && !m.mayStopAt(r, seq, room) {
			seq++
		}
		// The reader may be at the end of a window without having left it.
		if p.Count == 0 || seq <= m.head && message.Stride(len(m.records[seq-m.first])) <= room {
			m.fatalf("%v: stopped at %d of %d with room for %d bytes", r.filters.Canonical(), p.Scanned, m.head, room)
		}
	}
}

// mayStopAt reports whether a message is one that the reader must take, or a deleted one for which it has no room.
func (m *model) mayStopAt(r *modelReader, seq uint64, room int) bool {
	if record := m.records[seq-m.first]; m.deleted(record) {
		return message.Stride(len(record)) > room
	}
	return r.filters.Match(m.names[seq-m.first])
}

// check compares the ring, the indexes and the pool with the slice.
func (m *model) check() {
	g, x := &m.tip.current.Load().ring, &m.tip.current.Load().index
	floor := m.tip.First()
	if g.live > g.capacity && g.next-g.oldest > 1 {
		m.fatalf("%d bytes in %d chunks, capacity %d", g.live, g.next-g.oldest, g.capacity)
	}
	// want has the position of each message in the ring, by partition.
	want := map[uint32][]uint64{}
	active := map[uint32]bool{}
	seq := floor
	for n := g.oldest; n < g.next; n++ {
		c := g.slot(n).Load()
		end := g.off
		if c != g.cur {
			end = c.used
		}
		for off := 0; off < end; off += c.stride(off) {
			r := message.Record(c.buf[off:])
			if r.Seq() != seq {
				m.fatalf("chunk %d holds seq %d at %d, want %d", n, r.Seq(), off, seq)
			}
			p := m.partitions[seq-m.first]
			want[p] = append(want[p], uint64(r.Topic())<<40|(n<<g.shift+uint64(off/unitBytes)))
			active[p] = true
			seq++
		}
	}
	if seq != m.next() {
		m.fatalf("the ring ends before %d, want %d", seq, m.next())
	}
	used := 0
	for p := range uint32(pageLen) {
		m.checkIndex(p, want[p], &used)
	}
	used += m.checkFilterIndexes()

	s := m.tip.Stats()
	if s.Partitions != len(active) {
		m.fatalf("%d partitions are active, want %d", s.Partitions, len(active))
	}
	if s.Blocks != x.pool.blocks(int64(used)) {
		m.fatalf("%d blocks in use, want %d entries", s.Blocks, used)
	}
	free := 0
	for _, f := range []*freeList{&x.pool.small, &x.pool.medium, &x.pool.large} {
		for b := f.first; b != nil; b = b.link {
			free += len(b.entries)
		}
	}
	if s.FreeBlocks != x.pool.blocks(int64(free)) {
		m.fatalf("%d free blocks, want %d entries", s.FreeBlocks, free)
	}
}

// checkFilterIndexes checks the memory of the filter indexes. It returns the entries that they have from the pool.
func (m *model) checkFilterIndexes() (used int) {
	g := m.tip.current.Load()
	var bytes int64
	for id := range m.tip.watchers.trie.nextID {
		if p := g.filters.partition(id); p != nil {
			for b := p.oldest.Load(); b != nil; b = b.next.Load() {
				bytes += b.bytes()
				used += len(b.entries)
			}
		}
	}
	if bytes != g.filters.bytes || bytes > g.filters.limit {
		m.fatalf("the filter indexes have %d bytes, count %d, and may have %d", bytes, g.filters.bytes, g.filters.limit)
	}
	return used
}

func (m *model) checkIndex(id uint32, want []uint64, used *int) {
	p := m.tip.current.Load().index.partition(id)
	if p == nil {
		if len(want) > 0 {
			m.fatalf("partition %d has no index", id)
		}
		return
	}
	var got []uint64
	floor := m.tip.current.Load().firstPosition.Load()
	for b := p.oldest.Load(); b != nil; b = b.next.Load() {
		for i := range int(b.filled) {
			if at := b.position(i); at >= floor {
				got = append(got, b.entries[i]>>32<<40|at)
			}
		}
		if b.position(int(b.filled)-1) < floor {
			m.fatalf("partition %d keeps block %d, whose messages have left", id, b.number)
		}
		*used += len(b.entries)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		m.fatalf("partition %d: index %x, want %x", id, got, want)
	}
	for i, at := range got {
		at &= 1<<40 - 1
		if b, n := p.seek(at); b.position(n) != at {
			if vis := int(b.visible.Load()); n < vis || i < len(got)-1 && vis == int(b.filled) {
				m.fatalf("partition %d: position %d is not found", id, at)
			}
		}
	}
}

func (m *model) step() {
	switch n := m.rnd.IntN(1000); {
	case n < 500:
		m.append()
	case n < 650:
		m.publish()
	case n < 680:
		m.subscribe()
	case n < 681:
		m.reset()
	case n < 682:
		m.replace()
	case n < 685:
		m.check()
	case n < 690:
		m.forget()
	case len(m.readers) > 0:
		m.read(m.readers[m.rnd.IntN(len(m.readers))])
	}
}

// TestModel compares the tip with the model after random steps. Rings are so small that messages are
// often evicted before they are read.
func TestModel(t *testing.T) {
	steps := *modelSteps
	if testing.Short() || raceEnabled {
		steps /= 10
	}
	const perSeed = 5000
	for n := range steps / perSeed {
		m := &model{t: t, seed: *modelSeed + uint64(n), table: topic.NewTable(), first: 1, last: map[uint32]uint64{}}
		m.rnd = rand.New(rand.NewPCG(m.seed, 0))
		m.tip = withTiny(small(int64(MinBytes + m.rnd.IntN(4*MinBytes))))
		for range perSeed {
			m.step()
		}
	}
}
