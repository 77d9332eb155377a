package scan

import (
	"slices"
	"sort"

	"chorale/segments/files"
	"chorale/segments/format"
)

// This file answers a point-in-time query in one data file: which message of each topic was the last at a given seq?
// That message is the topic's value at that seq. The replicated state knows only each topic's newest seq, so earlier
// values must come from the files. segments.ValueSearch visits them from new to old, and takes a topic's first result.
//
// The search uses these pieces of a data file:
//
//	block        some messages; their heads, with the topic, the seq and prev, can be read without their bodies
//	topic index  for each topic: its first and last seq in the file, and the numbers of its blocks, oldest first
//	block index  for each block: its place in the file, and its lowest and highest seq
//	page         a piece of an index, which is read as a whole
//	directory    the list of all pages, which is in memory; it has the lowest and highest seq of each page of blocks
//
// For example, a search at seq 500 finds these topics in the topic index:
//
//	topic  first  last  result
//	a      600    900   none: an older file may have it
//	b      100    400   400, from the index alone
//	c      100    900   it takes one block to tell
//
// If the blocks of c begin at the seqs 100, 450 and 700, the search reads the heads in the second one. If c has the
// messages 460, 490 and 520 there, the result is 490. A block can have several topics, so c may also have only 520 in
// it. The result then is the prev of that message, which is the seq of the topic's previous one.

// Values is the state of a search for the last message of some topics at or before a seq.
type Values struct {
	At uint64
	// Seqs has an entry for each topic ID that is sought. The entry is 0 until the message is found.
	Seqs map[uint32]uint64
	// Missing counts the entries that are 0.
	Missing int
}

// Seeks reports whether a topic's message is sought, and hasn't been found yet.
func (v *Values) Seeks(id uint32) bool {
	seq, sought := v.Seqs[id]
	return sought && seq == 0
}

// Add records the results for some topics for which Seeks is true. It ignores a seq of 0.
func (v *Values) Add(seqs map[uint32]uint64) {
	for id, seq := range seqs {
		if seq > 0 {
			v.Seqs[id] = seq
			v.Missing--
		}
	}
}

// FindValues searches one file of the range r. The sought topics must have no messages between the end of the range and
// v.At. It reads at most one block per topic, and decompresses nothing.
//
// A call begins at a page of the topic index, and stops after about limit bytes. It returns the argument for v.Add, and
// the page at which to continue, or 0 if the file is done. It doesn't change v. The errors are those of Open.
func (s *Scanner) FindValues(
	q *Query, r Range, f *files.File, page int, v *Values, limit int64,
) (found map[uint32]uint64, nextPage int, err error) {
	c, err := s.refFiles(q, Range{First: r.First, Last: r.Last, Files: []*files.File{f}}, r.First-1)
	if err != nil {
		return nil, 0, err
	}
	defer c.Close()

	x := valueSearch{
		scan: c, part: c.parts[0], values: v,
		found: map[uint32]uint64{}, chosen: map[*format.Block]bool{},
	}

	// The directory says which pages of the topic index can have a matching topic. Earlier calls have read the first ones.
	pages := x.part.dir.Search(q.filters)
	pages = pages[sort.SearchInts(pages, page):]

	limit += q.BytesExamined
	c.prefetchTopics(x.part, pages[:min(len(pages), pagesAhead)])
	for n := 0; n < pagesAhead && len(pages) > 0 && (n == 0 || q.BytesExamined < limit); n++ {
		if err := c.eachTopicIn(x.part, q.filters, pages[0], x.visit); err != nil {
			return nil, 0, err
		}
		pages = pages[1:]
	}

	if err := x.readHeads(); err != nil {
		return nil, 0, err
	}
	if len(pages) > 0 {
		nextPage = pages[0]
	}
	return x.found, nextPage, nil
}

// valueSearch is the state of one call of FindValues.
type valueSearch struct {
	scan   *Scan // reads the indexes, and keeps the file from being deleted
	part   *part // the file, with its directory
	values *Values
	found  map[uint32]uint64 // the highest seq so far, for each sought topic of the file

	// The blocks are read together at the end, in the order of the file. One block can serve many topics.
	toRead []extent               // an extent is a block with its file
	chosen map[*format.Block]bool // the same blocks, as a set

	numbers []uint32 // a buffer for the numbers of one topic's blocks
}

// visit handles an entry of the topic index. It takes the topic's seq from there, or chooses the block that has it.
func (x *valueSearch) visit(t *format.Topic) error {
	at := x.values.At
	if t.First > at || !x.values.Seeks(t.ID) {
		return nil
	}
	if t.Last <= at {
		x.found[t.ID] = t.Last
		return nil
	}

	b, err := x.lastBlockFrom(t, uint32(at-x.scan.first))
	if err != nil {
		return err
	}
	x.found[t.ID] = 0
	if !x.chosen[b] {
		x.chosen[b] = true
		x.toRead = append(x.toRead, extent{Block: b, part: x.part})
		x.scan.q.BytesExamined += int64(b.Stored)
	}
	return nil
}

// lastBlockFrom returns the last block of a topic that begins at or before a seq, by a binary search. Like all
// seqs in the block index, that seq counts from the start of the range. The topic's first message must not be after it.
func (x *valueSearch) lastBlockFrom(t *format.Topic, seq uint32) (last *format.Block, err error) {
	x.numbers = slices.AppendSeq(x.numbers[:0], t.Blocks())
	beginsLater := func(i int) bool {
		// If a whole page of blocks is before or after the seq, the search needn't read that page.
		if page := x.part.dir.BlockPages[x.numbers[i]/format.PageBlocks]; page.First > seq || page.Last <= seq {
			return page.First > seq
		}
		b, bad := x.scan.block(x.part, x.numbers[i])
		if bad != nil {
			err = bad
			return true
		}
		return b.First > seq
	}

	n := sort.Search(len(x.numbers), beginsLater)
	if err != nil {
		return nil, err
	}
	return x.scan.block(x.part, x.numbers[max(n, 1)-1])
}

// readHeads reads the chosen blocks. If a topic has only later messages in its block, the first of them points back to
// the sought one.
func (x *valueSearch) readHeads() error {
	if len(x.toRead) == 0 {
		return nil
	}

	c, f, at := x.scan, x.part.file, x.values.At
	if err := c.openHandle(x.part); err != nil {
		return err
	}
	sortBlocks(x.toRead, inFileOrder)
	byteRanges := make([]format.Part, len(x.toRead))
	for i, e := range x.toRead {
		byteRanges[i] = e.Part()
	}
	c.prefetch(x.part, byteRanges)

	note := func(id uint32, seq, prev uint64, _ int64) {
		if seq > at {
			seq = prev
		}
		if best, chose := x.found[id]; chose && best < seq && seq <= at {
			x.found[id] = seq
		}
	}
	return c.reportDamage(f, f.EachPart(x.part.handle, byteRanges, func(i int, stored []byte) error {
		if err := c.q.yield(); err != nil {
			return err
		}
		c.q.BytesRead += int64(len(stored))
		return f.EachHead(*x.toRead[i].Block, stored, note)
	}))
}
