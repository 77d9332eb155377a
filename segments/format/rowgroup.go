package format

import (
	"slices"
	"unsafe"

	"chorale/internal/memory"
	"chorale/internal/message"
	"chorale/internal/topic"
)

// A row group is a part of the stream that is sorted by topic when it is written. A memtable becomes one row group, or
// several if it exceeds RowGroupBytes. Each block holds one topic, or a few small topics that are adjacent in
// tree order. Larger groups keep more messages of a topic together, but a reader needs more memory to restore
// the order of the stream.

const (
	// RowGroupBytes is the largest size of a row group.
	RowGroupBytes = 32 << 20

	// blockTarget is the largest size of a block, unless one record is larger. A reader must decompress a whole
	// block for one message, but small blocks compress badly.
	blockTarget = 64 << 10

	// separateBytes is how many bytes a topic must have in a row group to get blocks of its own.
	separateBytes = 8 << 10

	// Once a shared block has reached unrelatedBytes, the next topic starts a new block. Related topics stay together
	// longer: the threshold doubles for each leading level shared with the previous topic, up to maxCommon levels.
	unrelatedBytes = 2 << 10
	maxCommon      = 5

	// A memtable is larger than the CPU cache, and a topic's records are scattered over it. So while the writer copies
	// record i, it prefetches up to prefetchBytes of record i+prefetchAhead.
	prefetchAhead = 12
	prefetchBytes = 512
)

// WriteSorted writes consecutive messages, sorted by topic, and finishes the file. The chunks hold padded records in
// stream order. WriteSorted calls yield between short steps of its work.
func (w *Writer) WriteSorted(chunks [][]byte, name func(topic uint32) string, yield func()) (Summary, error) {
	h := w.header
	g := newRowGroup(w, name, yield)
	g.records = make([]recordRef, 0, min(h.Last-h.First+1, RowGroupBytes/minStride))
	for _, chunk := range chunks {
		for rest := g.add(chunk, RowGroupBytes); len(rest) > 0; rest = g.add(rest, RowGroupBytes) {
			g.write(w)
			g = &rowGroup{file: g.file, name: name, yield: yield, records: g.records[:0]}
		}
	}
	g.write(w)
	return w.Finish()
}

// rowGroup sorts records into blocks. It identifies a topic by its number in the file; see topicTable.
type rowGroup struct {
	file    *topicTable
	name    func(topic uint32) string
	yield   func()
	chunks  [][]byte    // of padded records
	records []recordRef // in the order of the stream
	bytes   int
	steps   uint8 // see step
	// g.count fills these fields.
	present []int32      // the topics that have records in this group
	topics  []groupTopic // by number
}

func newRowGroup(w *Writer, name func(topic uint32) string, yield func()) *rowGroup {
	return &rowGroup{file: &w.topics, name: name, yield: yield}
}

// recordRef describes a record in rowGroup.chunks.
type recordRef struct {
	chunk, off uint32
	size       uint32 // including the padding
	topic      int32
}

type groupTopic struct {
	messages, bytes uint32
	head            int32 // topics that share blocks form a set; this is the set's first topic
	next            int32 // where g.sort puts the set's next record; only used in the set's first topic
}

// add adds padded records as long as the group stays within limit bytes, and returns the rest. An empty group takes at
// least one record. The records also count toward the totals of their topics in the file.
func (g *rowGroup) add(chunk []byte, limit int) (rest []byte) {
	for rest = chunk; len(rest) > 0; {
		r := message.Record(rest)
		n := message.Stride(r.Size())
		if g.bytes > 0 && g.bytes+n > limit {
			break
		}
		g.step()
		// the head of a later record, if the sizes are similar
		memory.PrefetchBytes(address(rest)+uintptr(prefetchAhead*n), 1)
		i := g.file.number(r.Topic())
		v := &g.file.at(i).volume
		if v.Messages == 0 {
			v.Name = g.name(v.ID)
		}
		v.Add(r.Seq(), n)
		g.records = append(g.records, recordRef{uint32(len(g.chunks)), uint32(len(chunk) - len(rest)), uint32(n), i})
		g.bytes += n
		rest = rest[n:]
	}
	g.chunks = append(g.chunks, chunk)
	return rest
}

// step counts a tiny piece of work, and yields after every 256th.
func (g *rowGroup) step() {
	g.steps++
	if g.steps == 0 {
		g.yield()
	}
}

// record returns a record with its padding.
func (g *rowGroup) record(r recordRef) []byte { return g.chunks[r.chunk][r.off:][:r.size] }

func address(b []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(b))) }

// count adds up the group's records for each topic.
func (g *rowGroup) count() {
	g.topics, g.present = make([]groupTopic, g.file.len()), make([]int32, 0, min(g.file.len(), len(g.records)))
	for _, r := range g.records {
		t := &g.topics[r.topic]
		if t.messages == 0 {
			g.present = append(g.present, r.topic)
		}
		t.messages++
		t.bytes += r.size
	}
}

// write writes the blocks of the group.
func (g *rowGroup) write(w *Writer) {
	g.count()
	heads := g.share()
	w.sorted = g.present
	sorted := g.sort(heads)
	var block []byte
	k := 0
	for _, h := range heads {
		for ; k < int(g.topics[h].next); k++ {
			later := g.record(sorted[min(k+prefetchAhead, len(sorted)-1)])
			memory.PrefetchBytes(address(later), min(len(later), prefetchBytes))
			r := g.record(sorted[k])
			if len(block) > 0 && len(block)+len(r) > blockTarget {
				w.Add(block)
				g.yield()
				block = block[:0]
			}
			block = append(block, r...)
		}
		w.Add(block)
		g.yield()
		block = block[:0]
	}
}

// share sorts g.present in tree order, and divides the topics into sets that share blocks. It returns the first topic
// (the head) of each set.
func (g *rowGroup) share() (heads []int32) {
	file := g.file
	slices.SortFunc(g.present, func(a, b int32) int {
		g.step()
		return topic.Compare(file.at(a).volume.Name, file.at(b).volume.Name)
	})
	var s sharing
	for _, i := range g.present {
		t := &g.topics[i]
		if !s.next(file.at(i).volume.Name, int(t.bytes)) {
			heads = append(heads, i)
		}
		t.head = heads[len(heads)-1]
	}
	return heads
}

// sharing decides whether a topic shares blocks with the previous one, in tree order.
type sharing struct {
	name  string // of the previous topic
	last  int    // bytes of the previous topic
	bytes int    // bytes of all topics in the current set
}

// next reports whether a topic shares a block with the previous topic. Small topics share a block until it is full.
// Unrelated topics start a new block sooner, so that the reader of a subtree loads few unwanted messages.
func (s *sharing) next(name string, bytes int) bool {
	shares := s.bytes > 0 && s.last < separateBytes && bytes < separateBytes && s.bytes+bytes <= blockTarget &&
		s.bytes < unrelatedBytes<<min(topic.CommonLevels(s.name, name), maxCommon)
	if !shares {
		s.bytes = 0
	}
	s.name, s.last = name, bytes
	s.bytes += bytes
	return shares
}

// sort returns the records, grouped by the sets of topics that share blocks. Each set stays in stream order.
func (g *rowGroup) sort(heads []int32) []recordRef {
	for _, i := range g.present {
		g.topics[g.topics[i].head].next += int32(g.topics[i].messages)
	}
	end := int32(0)
	for _, h := range heads {
		g.topics[h].next, end = end, end+g.topics[h].next
	}
	sorted := make([]recordRef, end)
	for _, r := range g.records {
		h := &g.topics[g.topics[r.topic].head]
		sorted[h.next] = r
		h.next++
	}
	return sorted
}
