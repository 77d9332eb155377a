package scan

import "chorale/segments/format"

// This file has the rule for shared blocks, which scans and direct reads both follow.
//
// Quiet topics share blocks, so a reader of some accounts wants only one or two of a block's 25 records. It picks them:
// it builds only the records of the topics that it has found in the topic index. The other clients of its crowd need
// the same block, so a block that is asked for again is cached. The reader of a large subtree wants nearly all records
// of its blocks, and does neither.

// topicFilter is a Bloom filter of topic IDs, with two bits in one word for each. The zero value is unused, and lets
// all topics pass.
type topicFilter struct {
	used  bool
	words [16]uint64
}

func (f *topicFilter) locate(id uint32) (word *uint64, bits uint64) {
	hash := id * 0x9e3779b1 // Fibonacci hashing
	return &f.words[hash>>28], 1<<(hash>>22&63) | 1<<(hash>>16&63)
}

func (f *topicFilter) add(id uint32) {
	word, bits := f.locate(id)
	*word |= bits
	f.used = true
}

// mayWant returns false if the topic index has shown that a topic isn't wanted. Most records in the block of a quiet
// topic belong to its neighbours, and looking up each of their names would miss the processor's cache twice.
func (p *part) mayWant(id uint32) bool {
	word, bits := p.topics.locate(id)
	return *word&bits == bits || !p.topics.used
}

// isSparse reports whether a scan, which has chosen its order, wants less than a quarter of a file's shared blocks.
func (c *Scan) isSparse(p *part) bool {
	return p.file.Remote == nil && c.q.Only == nil && p.bytes < uint64(p.wanted.len())*sharedBlockBytes/4
}

// picks reports whether the reader takes single records from a block. A direct read has so few blocks that each system
// call counts, so it treats all of them like that.
func (c *Scan) picks(e extent) bool {
	return e.Bytes <= format.BlockBytes && (c.direct || (e.part.sparse && e.Topics > 1))
}

// newPiece looks for a block in the cache if the reader picks from it, and notes that it was asked for.
func (c *Scan) newPiece(e extent) piece {
	p := piece{extent: e}
	if k := (key{e.part.file, e.Off}); c.picks(e) {
		p.cached, p.hot = c.Cache.blocks.peek(k)
		p.hot = p.hot || c.Cache.isHot(k)
	}
	return p
}
