package segments

import (
	"slices"
	"sync"

	"chorale/internal/topic"
	"chorale/segments/format"
)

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

// gatherChunk is a buffer of a fixed size. Growing one large buffer took a sixth of the time of all merges.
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
