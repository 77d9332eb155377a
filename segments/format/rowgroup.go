package format

import (
	"io"
	"slices"

	"chorale/message"
	"chorale/topic"
)

// A row group is a part of the stream that is sorted by topic when it is written. A memtable becomes one row group, or
// several if it exceeds RowGroupBytes. Each block holds one topic, or a few small topics that are adjacent in tree order.
// Larger groups keep more messages of a topic together, but a reader needs more memory to restore the order of the stream.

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
)

// WriteSorted writes consecutive messages to a file, sorted by topic. The chunks hold padded records in stream order.
func WriteSorted(to io.Writer, h Header, chunks [][]byte, name func(topic uint32) string) (Summary, error) {
	w := NewWriter(to, h, name)
	g := &rowGroup{records: make([]recordRef, 0, min(h.Last-h.First+1, RowGroupBytes/minStride))}
	for _, chunk := range chunks {
		for rest := g.add(chunk, RowGroupBytes); len(rest) > 0; rest = g.add(rest, RowGroupBytes) {
			g.write(w)
			g = &rowGroup{records: g.records[:0]}
		}
	}
	g.write(w)
	return w.Finish()
}

// rowGroup sorts records into blocks.
type rowGroup struct {
	chunks  [][]byte    // of padded records
	records []recordRef // in the order of the stream
	bytes   int
	// g.count fills these fields. A topic is identified by its number in the file; see topicTable.
	of      []int32      // topic of each record
	present []int32      // the topics that have records in this group
	topics  []groupTopic // by number
}

// recordRef is where a record begins in rowGroup.chunks.
type recordRef struct{ chunk, off uint32 }

type groupTopic struct {
	messages, bytes uint32
	head            int32 // topics that share blocks form a set; this is the set's first topic
	next            int32 // where g.sort puts the set's next record; only used in the set's first topic
}

// add adds padded records as long as the group stays within limit bytes, and returns the rest. An empty group takes at least one.
func (g *rowGroup) add(chunk []byte, limit int) (rest []byte) {
	off := 0
	for off < len(chunk) {
		n := message.Stride(message.Record(chunk[off:]).Size())
		if g.bytes > 0 && g.bytes+n > limit {
			break
		}
		g.records = append(g.records, recordRef{uint32(len(g.chunks)), uint32(off)})
		g.bytes, off = g.bytes+n, off+n
	}
	g.chunks = append(g.chunks, chunk)
	return chunk[off:]
}

// record returns the k-th record, with its padding.
func (g *rowGroup) record(k int) []byte {
	b := g.chunks[g.records[k].chunk][g.records[k].off:]
	return b[:message.Stride(message.Record(b).Size())]
}

// count adds up the records of each topic, for the group and for the file.
func (g *rowGroup) count(file *topicTable) {
	g.of = make([]int32, len(g.records))
	for k := range g.records {
		r := message.Record(g.record(k))
		g.of[k] = file.number(r.Topic())
		file.at(g.of[k]).volume.Add(r.Seq(), len(r))
	}
	g.topics, g.present = make([]groupTopic, file.len()), make([]int32, 0, min(file.len(), len(g.records)))
	for k, i := range g.of {
		t := &g.topics[i]
		if t.messages == 0 {
			g.present = append(g.present, i)
		}
		t.messages, t.bytes = t.messages+1, t.bytes+uint32(len(g.record(k)))
	}
}

// write writes the blocks of the group.
func (g *rowGroup) write(w *Writer) {
	g.count(&w.topics)
	heads := g.share(&w.topics)
	w.sorted = g.present
	sorted := g.sort(heads)
	from := int32(0)
	var block []byte
	for _, h := range heads {
		to := g.topics[h].next
		for _, i := range sorted[from:to] {
			r := g.record(int(i))
			if len(block) > 0 && len(block)+len(r) > blockTarget {
				w.Add(block)
				block = block[:0]
			}
			block = append(block, r...)
		}
		w.Add(block)
		block, from = block[:0], to
	}
}

// share sorts g.present in tree order, and divides the topics into sets that share blocks. It returns the first topic (the
// head) of each set.
func (g *rowGroup) share(file *topicTable) (heads []int32) {
	slices.SortFunc(g.present, func(a, b int32) int { return topic.Compare(file.at(a).volume.Name, file.at(b).volume.Name) })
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
		s.bytes < unrelatedBytes<<min(commonLevels(s.name, name), maxCommon)
	if !shares {
		s.bytes = 0
	}
	s.name, s.last = name, bytes
	s.bytes += bytes
	return shares
}

// commonLevels returns how many leading levels two names have in common.
func commonLevels(a, b string) (n int) {
	i := 0
	for i < min(len(a), len(b)) && a[i] == b[i] {
		if a[i] == '/' {
			n++
		}
		i++
	}
	if i == len(a) && i < len(b) && b[i] == '/' {
		n++
	}
	return n
}

// sort returns the indexes of the records, grouped by the sets of topics that share blocks. Each set stays in stream order.
func (g *rowGroup) sort(heads []int32) []int32 {
	for _, i := range g.present {
		g.topics[g.topics[i].head].next += int32(g.topics[i].messages)
	}
	end := int32(0)
	for _, h := range heads {
		g.topics[h].next, end = end, end+g.topics[h].next
	}
	sorted := make([]int32, end)
	for i := range g.records {
		h := &g.topics[g.topics[g.of[i]].head]
		sorted[h.next] = int32(i)
		h.next++
	}
	return sorted
}
