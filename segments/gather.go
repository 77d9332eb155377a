package segments

import (
	"io"
	"slices"
	"strings"
	"sync"

	"chorale/internal/topic"
	"chorale/segments/format"
)

// A merge copies the blocks of its inputs without decoding them, so each segment stays a row group. This file has the
// two exceptions.
//
// Tiny ranges are joined. A slow stream that deletes topics can seal a segment every 30 s, and its tiny blocks would
// compress badly for ever. So neighbours that together are no larger than a full segment become one row group.
//
// Medium topics are gathered. For example, the segments of 16 MiB may have:
//
//	16 topics of 1 MiB            Each piece is worth a read of the disk.
//	100,000 topics of 160 bytes   The pieces are tiny, so a long run stores these topics again, in its projection.
//	1,000 topics of 16 KiB        A read for each piece is too expensive, but a second copy would be so, too.
//
// The last kind are medium topics. They have blocks of their own, so the merge can put the blocks that a topic has in
// eight segments side by side. That makes one piece of 128 KiB. The blocks stay as they are, so a reader of all topics
// needs no more memory than before.

// MaxGatherBytes limits the records of the neighbouring segments whose medium topics a merge gathers. Eight segments of
// the default size fit. segments/DESIGN.md has the reasons.
const MaxGatherBytes = 144 << 20

// joinShare is how many times smaller than MergeOptions.GatherBytes a joined row group is at least.
const joinShare = 8

// inputGroup is one or more neighbouring ranges of a merge's inputs. Several ranges are either joined, or they are
// segments whose medium topics are gathered.
type inputGroup struct {
	files  []*file
	ranges int
	bytes  int64 // of their records; a large run isn't counted to its end

	joined bool
	medium map[string]bool // by name
	cuts   []string        // divide the topics into spans that are written one after the other
}

// spans divides the topics of a store at g.cuts.
func (g *inputGroup) spans(s topic.Span) (out []topic.Span) {
	for _, cut := range g.cuts {
		if topic.Compare(s.From, cut) < 0 && topic.Compare(cut, s.To) < 0 {
			out = append(out, topic.Span{From: s.From, To: cut})
			s.From = cut
		}
	}
	return append(out, s)
}

// groupInputs divides the inputs into groups. They are the same for all stores.
func (m *merge) groupInputs() ([]*inputGroup, error) {
	if m.isRewrite() { // it doesn't even open the stores that stay as they are
		return []*inputGroup{{files: m.inputs, ranges: 1}}, nil
	}

	joinBytes := m.o.GatherBytes / joinShare
	takes := func(g *inputGroup, next []*file, bytes int64) bool {
		allSegments := isSegment(next[0]) && !slices.ContainsFunc(g.files, func(f *file) bool { return !isSegment(f) })
		return g.bytes+bytes <= joinBytes || (allSegments && g.bytes+bytes <= m.o.GatherBytes)
	}

	var groups []*inputGroup
	for files := range byRange(m.inputs) {
		bytes, err := m.recordBytes(files, joinBytes)
		if err != nil {
			return nil, err
		}

		if len(groups) == 0 || !takes(groups[len(groups)-1], files, bytes) {
			groups = append(groups, new(inputGroup))
		}
		g := groups[len(groups)-1]
		g.files = append(g.files, files...)
		g.ranges++
		g.bytes += bytes
	}

	for _, g := range groups {
		g.joined = g.ranges > 1 && g.bytes <= joinBytes
		if g.ranges == 1 || g.joined {
			continue
		}
		if err := m.findMediumTopics(g); err != nil {
			return nil, err
		}
	}
	return groups, nil
}

func isSegment(f *file) bool { return f.Meta.Tier == 0 }

// recordBytes returns the size of the records in the files of a range. Once that exceeds enough, it reads no further
// file.
func (m *merge) recordBytes(files []*file, enough int64) (sum int64, err error) {
	for _, f := range files {
		err = m.h.readFile(f, func(r io.ReaderAt) error {
			d, err := f.Directory(r)
			if err != nil {
				return err
			}
			blocks, err := f.Blocks(nil, r, d, 0, d.RowGroupPages())
			for _, b := range blocks {
				if !b.Projected {
					sum += int64(b.Bytes)
				}
			}
			return err
		})
		if err != nil || sum > enough {
			break
		}
	}
	return sum, err
}

// findMediumTopics reads the topic indexes of a group, and sets g.medium. It also cuts the topics into spans, each of
// which needs about sortBytes of memory.
func (m *merge) findMediumTopics(g *inputGroup) error {
	g.medium = make(map[string]bool)
	var spanBytes int64
	for t, err := range m.h.topicsOf(g.files) {
		m.o.Yield()
		if err != nil {
			return err
		}

		perSegment := t.Bytes / uint64(g.ranges)
		if isMedium := format.SeparateBytes <= perSegment && perSegment < format.PieceBytes; !isMedium {
			continue
		}

		name := strings.Clone(t.Name)
		g.medium[name] = true
		if spanBytes >= m.h.sortBytes {
			g.cuts = append(g.cuts, name)
			spanBytes = 0
		}
		spanBytes += int64(t.Bytes)
	}
	return m.o.Pace(0)
}

// gatherer puts the blocks of each topic side by side. It gets blocks one input after the other, holds them in memory,
// and writes them one topic after the other:
//
//	in:   [a1 a3] [b2 b4]   [a6 a8] [b5 b7]
//	out:  [a1 a3] [a6 a8]   [b2 b4] [b5 b7]
//
// Each block has one topic. The zero value is empty.
type gatherer struct {
	blocks []gatheredBlock
	open   map[uint32]int // for each topic ID, the index of the block to which addRecord appends

	chunks []*gatherChunk // have the bytes of the blocks that are copied as they are
	free   []byte         // the unused end of the last chunk
}

// gatherChunk is a buffer of a fixed size. Growing one large buffer instead would slow down merges.
type gatherChunk [512 << 10]byte

var gatherChunks = sync.Pool{New: func() any { return new(gatherChunk) }}

// gatheredBlock is either copied as it is, or new.
type gatheredBlock struct {
	id   uint32
	name string

	copied  format.Block
	stored  []byte // of a copied block
	records []byte // of a new block
}

// addBlock adds a copy of an encoded block.
func (g *gatherer) addBlock(t *keptTopic, x format.Block, stored []byte) {
	if len(g.free) < len(stored) {
		chunk := gatherChunks.Get().(*gatherChunk)
		g.chunks = append(g.chunks, chunk)
		g.free = chunk[:]
	}

	stored = append(g.free[:0], stored...) // a huge block doesn't fit, and gets a buffer of its own
	g.free = g.free[min(len(stored), len(g.free)):]
	g.blocks = append(g.blocks, gatheredBlock{id: t.id, name: t.name, copied: x, stored: stored})
}

// addRecord adds a padded record from a block that has to be divided. Call endBlock after that block's last record.
func (g *gatherer) addRecord(t *keptTopic, padded []byte) {
	i, isOpen := g.open[t.id]
	if !isOpen {
		if g.open == nil {
			g.open = make(map[uint32]int)
		}
		i = len(g.blocks)
		g.open[t.id] = i
		g.blocks = append(g.blocks, gatheredBlock{id: t.id, name: t.name})
	}
	g.blocks[i].records = append(g.blocks[i].records, padded...)
}

// endBlock makes later records go into new blocks.
func (g *gatherer) endBlock() { clear(g.open) }

// flush writes all blocks, and empties the gatherer. It calls yield after each block.
func (g *gatherer) flush(to *format.Writer, yield func()) {
	slices.SortStableFunc(g.blocks, func(a, b gatheredBlock) int { return topic.Compare(a.name, b.name) })
	for _, b := range g.blocks {
		if b.records != nil {
			to.Add(b.records)
		} else {
			to.Copy(b.copied, b.stored, []uint32{b.id})
		}
		yield()
	}

	for _, chunk := range g.chunks {
		gatherChunks.Put(chunk)
	}
	*g = gatherer{}
}
