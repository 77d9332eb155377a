package segments

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/files"
)

// publishAndBuild fills a memtable of several chunks, and lets it leave the view.
func (s *stream) publishAndBuild(t *testing.T, fill byte) {
	s.fill = fill
	s.entry(100, func() (string, int) { return "a", 1001 })
	must.OK(t, s.log.Cut())
	s.build(t)
}

// TestSnapshotKeepsItsChunks lets later memtables look for memory while a snapshot is being written.
func TestSnapshotKeepsItsChunks(t *testing.T) {
	s := newStream(t, disk.NewMem(1))
	s.entry(100, func() (string, int) { return "a", 1000 })
	m := s.log.open
	pending := s.log.Pending()[0]
	want := slices.Concat(pending.Chunks...)

	for fill := range byte(20) {
		s.publishAndBuild(t, fill+1)
	}
	if !bytes.Equal(slices.Concat(pending.Chunks...), want) {
		t.Error("the records of the snapshot have changed")
	}

	pending.Release()
	if m.acquire() {
		t.Error("the memtable still has a user")
	}
}

// TestReaderKeepsItsChunks lets a memtable leave the view in the middle of a read.
func TestReaderKeepsItsChunks(t *testing.T) {
	s := newStream(t, disk.NewMem(1))
	s.entry(100, func() (string, int) { return "a", 1000 })
	m := s.log.open
	must.OK(t, s.log.Cut())

	wasRead := m.use(func() {
		want := slices.Concat(m.records()...)
		s.build(t)
		s.publishAndBuild(t, 1)
		if !bytes.Equal(slices.Concat(m.records()...), want) {
			t.Error("the records have changed under their reader")
		}
	})
	must.Equal(t, wasRead, true)
	must.Equal(t, m.use(func() { t.Error("the memtable is read after its last user") }), false)
}

// TestBuilderKeepsItsChunks installs a snapshot and publishes other messages while a memtable is being written.
func TestBuilderKeepsItsChunks(t *testing.T) {
	build := func(meanwhile func(*stream)) Hash {
		s := newStream(t, disk.NewMem(1))
		s.entry(100, func() (string, int) { return "a", 1000 })
		must.OK(t, s.log.Cut())

		m := s.log.beginBuild(0)
		defer s.log.endBuild(m)
		meanwhile(s)
		return must.Get(s.log.build(t.Context(), m)).Meta.Hash
	}

	must.Equal(t, build(func(*stream) {}), build(func(s *stream) {
		must.OK(t, s.log.Restore(Manifest{}, 1))
		s.all, s.fill = nil, 1
		clear(s.last)
		s.entry(100, func() (string, int) { return "a", 1000 })
	}))
}

// TestErasureOutlastsSnapshot releases a memtable only after an erasure has cleared the caches.
func TestErasureOutlastsSnapshot(t *testing.T) {
	s := newStream(t, disk.NewMem(1))
	s.entry(100, func() (string, int) { return "a", 1000 })
	pending := s.log.Pending()[0]
	s.publishAndBuild(t, 1)

	s.log.ClearCache()
	pending.Release()
	must.Equal(t, s.log.chunks.bytes, 0)

	s.publishAndBuild(t, 2)
	if s.log.chunks.bytes == 0 {
		t.Error("the chunks of later memtables aren't reused")
	}
}

// TestReadersReleaseMemtables checks that no kind of read keeps memory from being reused, or uses a former memtable.
func TestReadersReleaseMemtables(t *testing.T) {
	s := newStream(t, disk.NewMem(1))
	s.entry(100, func() (string, int) { return "a", 1000 })
	m, old := s.log.open, s.log.view.Load()

	s.expect(t, 0, 5000, "**")
	_, _, err := s.log.SeekTime(s.time)
	must.OK(t, err)
	must.OK(t, s.log.Explain(s.selection(t), TrimPoints{}, 0, 100, func(Plan) error { return nil }))
	must.OK(t, s.searchValues(t).Continue())
	must.Equal(t, m.users.Load(), 1)

	s.publishAndBuild(t, 1)
	must.Equal(t, m.users.Load(), 0)

	// A reader may have loaded the view just before.
	s.log.view.Store(old)
	r := s.log.NewReader(s.selection(t), 0)
	if n, err := r.step(nil); n == 0 || err != nil || r.pos != 0 {
		t.Errorf("a step returns %d and %v at seq %d, want another step at 0", n, err, r.pos)
	}
	_, _, seekErr := old.seekMemtables(s.time, 100)
	_, explainErr := r.plan(TrimPoints{}, 100)
	for _, err := range []error{seekErr, explainErr, s.searchValues(t).step()} {
		if !errors.Is(err, files.ErrDropped) {
			t.Errorf("got %v, want ErrDropped", err)
		}
	}
}

// TestReusedChunksAreClean checks that a memtable has nothing of earlier messages, which may be erased by now.
func TestReusedChunksAreClean(t *testing.T) {
	const secret = 0xEE
	s := newStream(t, disk.NewMem(1))
	seen, reused := map[*byte]bool{}, 0
	for range 3 {
		s.fill = 0
		s.entry(20, func() (string, int) { return "a", 1001 })
		for _, c := range *s.log.open.chunks.Load() {
			if bytes.Contains(c.bytes, bytes.Repeat([]byte{secret}, 7)) {
				t.Fatal("a chunk has the payload of an earlier memtable")
			}
			if seen[&c.bytes[0]] {
				reused++
			}
			seen[&c.bytes[0]] = true
		}
		s.publishAndBuild(t, secret)
	}

	if reused == 0 {
		t.Error("no chunk was reused")
	}
	s.expect(t, 0, 1<<20, "**")

	s.log.ClearCache()
	if s.log.chunks.take(0) != nil {
		t.Error("an erasure leaves a free chunk")
	}
}

// TestFreeChunksAreBounded frees far more than the limit, twice.
func TestFreeChunksAreBounded(t *testing.T) {
	var p chunkPool
	for range 2 {
		chunks := make([]chunk, 50)
		for number := range chunks {
			chunks[number].bytes = p.get(number, 1)
		}
		must.Equal(t, p.bytes, 0)

		p.put(chunks, 0)
		must.Equal(t, p.bytes, mostFreeBytes-firstChunkBytes) // the small ones together are 1 MiB less the first
	}
}

// TestRecordsOfAnySize puts records beside the limits of chunks, and checks that the next memtable gets usual ones.
func TestRecordsOfAnySize(t *testing.T) {
	s := newStream(t, disk.NewMem(1))
	for _, size := range []int{firstChunkBytes - 41, firstChunkBytes - 40, 3 << 20} {
		s.entry(2, func() (string, int) { return "a", size })
		s.expect(t, 0, 1<<20, "**")
		s.publishAndBuild(t, 1)

		s.entry(1, func() (string, int) { return "a", 1 })
		must.Equal(t, s.log.open.memoryBytes(), firstChunkBytes)
		s.publishAndBuild(t, 2)
	}
}

func (s *stream) selection(t *testing.T) *topic.Selection {
	return topic.NewSelection(s.table, filters(t, "**"))
}

func (s *stream) searchValues(t *testing.T) *ValueSearch {
	return s.log.NewValueSearch(s.selection(t), Owner{}, 0, 100, map[uint32]uint64{0: 0})
}
