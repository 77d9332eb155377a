package scan

import (
	"slices"
	"sort"

	"chorale/segments/files"
	"chorale/segments/format"
)

// The replicated state knows only each topic's newest seq. A read of the values at an earlier seq must find them in the
// files. segments.ValueSearch goes through the ranges from new to old, so the first result for a topic is its value.
// This file searches one data file.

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
// v.At. FindValues begins at a page of the topic index, and stops after about limit bytes. It returns the argument for
// v.Add, and the page at which to continue, or 0 if the file is done. It doesn't change v. The errors are those of
// Open.
//
// The index has each topic's last seq in the file. If that is after v.At, FindValues reads the heads of the records in
// one block of the topic. It decompresses nothing.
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
	scan   *Scan
	part   *part
	values *Values
	found  map[uint32]uint64      // the highest seq so far, for each sought topic of the file
	chosen map[*format.Block]bool // the blocks in toRead
	toRead []extent

	numbers []uint32 // a buffer
}

// visit takes a topic's seq from the index, or chooses the block that reveals it.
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

// lastBlockFrom returns the last block of a topic that begins at or before a seq, which is relative to the range. The
// topic's first message must not be after that seq.
func (x *valueSearch) lastBlockFrom(t *format.Topic, seq uint32) (last *format.Block, err error) {
	x.numbers = slices.AppendSeq(x.numbers[:0], t.Blocks())
	beginsLater := func(i int) bool {
		// The directory decides most steps of the search, without a page of the block index.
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
	slices.SortFunc(x.toRead, inFileOrder)
	parts := make([]format.Part, len(x.toRead))
	for i, e := range x.toRead {
		parts[i] = e.Part()
	}
	c.prefetch(x.part, parts)

	note := func(id uint32, seq, prev uint64, _ int64) {
		if seq > at {
			seq = prev
		}
		if best, chose := x.found[id]; chose && best < seq && seq <= at {
			x.found[id] = seq
		}
	}
	return c.reportDamage(f, f.EachPart(x.part.handle, parts, func(i int, stored []byte) error {
		if err := c.q.yield(); err != nil {
			return err
		}
		c.q.BytesRead += int64(len(stored))
		return f.EachHead(*x.toRead[i].Block, stored, note)
	}))
}
