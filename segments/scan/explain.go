package scan

import (
	"math"
	"slices"

	"chorale/internal/topic"
	"chorale/segments/files"
	"chorale/segments/format"
)

// This file estimates a read from the indexes alone, for the call Explain, for retention and for a group's lag. The
// indexes have totals for each block and topic. So a count is exact unless the read or a trim point divides one of
// them.

// Amount is an estimate with bounds: Low <= Estimate <= High.
type Amount struct{ Low, Estimate, High uint64 }

// Exactly returns an Amount that is known to be exactly n.
func Exactly(n uint64) Amount { return Amount{n, n, n} }

// Plus returns the sum of two amounts.
func (a Amount) Plus(b Amount) Amount {
	return Amount{a.Low + b.Low, a.Estimate + b.Estimate, a.High + b.High}
}

// minus returns what is left of an amount without a part of it.
func (a Amount) minus(part Amount) Amount {
	less := func(x, y uint64) uint64 { return x - min(x, y) }
	return Amount{Low: less(a.Low, part.High), Estimate: less(a.Estimate, part.Estimate), High: less(a.High, part.Low)}
}

// Exact reports whether the amount is certain.
func (a Amount) Exact() bool { return a.Low == a.High }

// TrimPoints says which messages have expired or were deleted, although they are still in files: those whose seq is
// below the trim point of their topic. The zero value hides no messages.
type TrimPoints struct {
	Of      func(id uint32) uint64 // trim point of a topic
	Highest uint64                 // highest trim point of any topic, or 0
}

// Plan describes what a reader would read from one range of the history, and what it would find there.
type Plan struct {
	First, Last uint64
	Files       int // number of files in the range; 0 if the messages are in memory
	Asked       int // number of files that may contain a wanted topic
	Touched     int // number of files from which blocks would be read
	Blocks      uint64
	IndexBytes  uint64 // bytes of the directories and pages
	Stored      uint64 // bytes of the blocks, as they are in the files
	Cached      uint64 // how many bytes of indexes and blocks are in the cache now
	Decoded     uint64 // bytes of the blocks after decompression
	// Reads is about how many reads the indexes and blocks take from the local disk, if nothing is cached.
	Reads uint64
	// Remote is how many of the files are read from the object store. Requests and Fetched (in bytes) are the cost of
	// fetching the blocks that aren't cached.
	Remote            int
	Requests, Fetched uint64
	// Messages is the number of wanted messages, and Bytes is the size of their records.
	Messages, Bytes Amount
}

// Read returns how many bytes are read from files.
func (p Plan) Read() uint64 { return p.IndexBytes + p.Stored }

// Explain returns the plan for reading the seqs (pos, until] of a range. It reads indexes, but no blocks. It returns
// the same errors as Open.
func (s *Scanner) Explain(q *Query, trims TrimPoints, r Range, pos, until uint64) (Plan, error) {
	p := Plan{First: pos + 1, Last: min(until, r.Last), Asked: len(r.Files)}
	q.indexBytes, q.cachedIndexBytes = 0, 0
	q.indexReads = indexReads{}
	q.End = until
	c, err := s.Open(q, r, pos, 0)
	if err != nil {
		return p, err
	}
	defer c.Close()

	totals := make([]blockTotals, len(c.parts))
	for len(c.pages) > 0 && c.first+uint64(c.pages[0].first) <= p.Last {
		pages, _ := c.nextPages(c.pages[0].last)
		if err := c.readPages(min(pages, pagesAhead), 0); err != nil {
			return p, err
		}
		p.addBlocks(c, totals)
	}
	p.Reads += uint64(len(q.indexReads))
	p.IndexBytes = uint64(q.indexBytes)
	p.Cached += uint64(q.cachedIndexBytes)

	for i, x := range c.parts {
		if x.file.Remote != nil {
			p.Remote++
		}
		if totals[i].messages.High == 0 {
			continue
		}

		p.Touched++
		// If the whole file is read and nothing is deleted, the block index has the totals.
		if x.wanted == nil && trims.Highest <= p.First {
			err = p.addTotals(c, x, totals[i])
		} else {
			err = p.addTopics(c, x, trims)
		}
		if err != nil {
			return p, err
		}
	}
	return p, nil
}

// blockTotals counts the messages in the wanted blocks of one file.
type blockTotals struct{ messages, bytes Amount }

// addBlocks moves c.blocks to the plan. totals has an element for each part.
func (p *Plan) addBlocks(c *Scan, totals []blockTotals) {
	blocks := slices.DeleteFunc(c.blocks, func(e extent) bool { return c.first+uint64(e.First) > p.Last })
	for _, e := range blocks {
		p.Blocks++
		p.Stored += uint64(e.Stored)
		p.Decoded += uint64(e.Bytes)
		if c.cached(e) {
			p.Cached += uint64(e.Stored)
		}

		t := &totals[e.part.number]
		first, last := c.first+uint64(e.First), c.first+uint64(e.Last)
		t.messages = t.messages.Plus(portion(uint64(e.Count), first, last, p.First, p.Last))
		t.bytes = t.bytes.Plus(portion(uint64(e.Bytes), first, last, p.First, p.Last))
	}

	c.eachFile(blocks, func(x *part, parts []format.Part) {
		if x.file.Remote != nil {
			requests, bytes := x.file.Remote.Cost(parts)
			p.Requests += requests
			p.Fetched += bytes
		}
	})
	p.Reads += blockReads(blocks) // eachFile has sorted them
	c.blocks = c.blocks[:0]
}

// largestDiskRead is the size above which a cloud volume counts a read as several.
const largestDiskRead = 256 << 10

// blockReads returns how many reads of the local disk some blocks take. They must be in file order.
func blockReads(blocks []extent) (n uint64) {
	var file *part
	var next, limit int64 // where the current read has got to, and where it must end
	for _, e := range blocks {
		if e.part.file.Remote != nil {
			continue
		}
		if continues := e.part == file && e.Off-next <= maxGap; !continues {
			file, limit = e.part, e.Off
		}
		for next = e.Off + int64(e.Stored); limit < next; limit += largestDiskRead {
			n++
		}
	}
	return n
}

// indexReads is the set of the units (see diskUnit) in which reads of local indexes begin. If it is nil, it stays
// empty.
type indexReads map[key]bool

func (r indexReads) add(f *files.File, at format.Part) {
	if r != nil && f.Remote == nil {
		r[key{f, at.Off / diskUnit}] = true
	}
}

// reservedTopics matches all that "**" doesn't.
var reservedTopics, _ = topic.ParseFilters(topic.Everything()[1:]...)

// addTotals adds the messages of a file that is read as a whole. A reader of "**" reads all blocks, but doesn't want
// the reserved topics, so these are subtracted.
func (p *Plan) addTotals(c *Scan, x *part, all blockTotals) (err error) {
	if !c.q.filters.CoversAll(x.file.Meta.FirstTopic, x.file.Meta.LastTopic) {
		err = c.eachTopic(x, reservedTopics, func(t *format.Topic) error {
			if !c.q.filters.Match(t.Name) {
				all.messages = all.messages.minus(portion(t.Messages, t.First, t.Last, p.First, p.Last))
				all.bytes = all.bytes.minus(portion(t.Bytes, t.First, t.Last, p.First, p.Last))
			}
			return nil
		})
	}
	p.Messages = p.Messages.Plus(all.messages)
	p.Bytes = p.Bytes.Plus(all.bytes)
	return err
}

// addTopics adds a file's wanted messages and their bytes to the plan. The numbers come from the file's topic index.
func (p *Plan) addTopics(c *Scan, x *part, trims TrimPoints) error {
	var expected float64 // rounding for each topic would lose most messages of small topics
	err := c.eachTopic(x, c.q.filters, func(t *format.Topic) error {
		from := p.First
		if trims.Highest > from {
			from = max(from, trims.Of(t.ID))
		}

		bounds := portion(t.Messages, t.First, t.Last, from, p.Last)
		p.Messages = p.Messages.Plus(Amount{Low: bounds.Low, High: bounds.High})
		expected += expectedMessages(t.Messages, t.First, t.Last, from, p.Last)
		p.Bytes = p.Bytes.Plus(portion(t.Bytes, t.First, t.Last, from, p.Last))
		return nil
	})

	p.Messages.Estimate += uint64(math.Round(expected))
	return err
}

// expectedMessages estimates how many of a topic's n messages have seqs in [from, to]. Its first and last seq are
// messages for certain, and only the others are assumed to be spread evenly. So a topic with just the seqs 10 and 1000
// has one message from 900 on, and not 0.2.
func expectedMessages(n, first, last, from, to uint64) float64 {
	switch from, to = max(from, first), min(to, last); {
	case from > to:
		return 0
	case from == first && to == last:
		return float64(n)
	}

	var ends uint64 // the range has at most one of them
	if from == first || to == last {
		ends = 1
	}
	seqsBetween, wantedBetween := max(last-first-1, 1), to-from+1-ends
	return float64(ends) + float64(n-min(n, 2))*float64(wantedBetween)/float64(seqsBetween)
}

// portion estimates how many of n messages (or bytes) have seqs in [from, to]. It assumes that they are spread evenly
// over the seqs [first, last].
func portion(n, first, last, from, to uint64) Amount {
	switch from, to = max(from, first), min(to, last); {
	case from > to:
		return Amount{}
	case from == first && to == last:
		return Exactly(n)
	}
	share := float64(to-from+1) / float64(last-first+1)
	return Amount{0, uint64(float64(n) * share), n}
}
