package scan

import (
	"errors"
	"math"
	"slices"

	"chorale/segments/format"
)

// This file is the direct read, for a reader that wants only a few small blocks: a load, or the client of a crowd.
//
// An ordinary scan is made for a range with millions of blocks. It plans windows, reserves memory, and needs a
// goroutine to open the next range early. For five messages, that costs far more than decoding them. A direct read goes
// down the indexes of all its ranges together, and requests each level before it reads any of it. So the disk works on
// all ranges at once:
//
//	directories ─► pages of the topic indexes ─► pages of the block indexes ─► blocks
//
// The result is a Scan whose only window spans all the ranges. So both kinds of reads have the same code to search the
// indexes, to request, decode and check blocks, and to give their files back.

// A direct read gives up beyond these limits, or if its messages exceed Scanner.Direct. It is one step of its reader,
// and takes a few milliseconds at most.
const (
	// DirectFiles is how many files it may have.
	DirectFiles = 64

	directPages        = 64 // of the topic indexes
	directTopics       = 1024
	directBlocks       = 1024
	directDecodedBytes = 4 << 20
)

// DirectBytes is the default of Scanner.Direct. The window of a direct read must not need the Budget.
const DirectBytes = smallWindow

// ErrTooLarge means that a direct read has given up. Open can read the same ranges.
var ErrTooLarge = errors.New("the read is too large to be made at once")

// directRead holds what a direct read has found so far.
type directRead struct {
	*Scan
	topics  int
	bytes   uint64   // of the wanted messages; an estimate
	numbers []uint32 // of the wanted blocks, for one file after the other; see part.numbers
}

// ReadDirect returns a scan that has loaded the wanted messages in (pos, r.Last], or fails with ErrTooLarge. The range
// may consist of several ranges of the manifest, and may end within the last of them. Its files must be local. The
// other errors are those of Open and Load.
func (s *Scanner) ReadDirect(q *Query, r Range, pos uint64) (*Scan, error) {
	if len(r.Files) > DirectFiles || r.Last-r.First >= math.MaxUint32 {
		return nil, ErrTooLarge
	}

	c, err := s.refFiles(q, r, pos)
	if err != nil {
		return nil, err
	}
	defer c.closeHandles()

	c.direct = true
	d := directRead{Scan: c}
	if err := d.read(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func (d *directRead) read() error {
	if err := d.requestTopics(); err != nil {
		return err
	}
	for _, p := range d.parts {
		if err := d.findTopics(p); err != nil {
			return err
		}
	}

	d.blocks = make([]extent, 0, len(d.numbers))
	for _, p := range d.parts {
		if err := d.findBlocks(p); err != nil {
			return err
		}
	}
	return d.load()
}

// requestTopics finds the pages of the topic indexes that may have wanted topics, and requests them.
func (d *directRead) requestTopics() error {
	pages := 0
	for _, p := range d.parts {
		p.topicPages = p.dir.Search(d.q.filters)
		if pages += len(p.topicPages); pages > directPages {
			return ErrTooLarge
		}
	}

	for _, p := range d.parts {
		d.prefetchTopics(p, p.topicPages)
	}
	return nil
}

// findTopics sets the numbers of a file's wanted blocks, and requests their pages of the block index.
func (d *directRead) findTopics(p *part) error {
	start := len(d.numbers)
	for _, page := range p.topicPages {
		if err := d.eachTopicIn(p, d.q.filters, page, func(t *format.Topic) error { return d.want(p, t) }); err != nil {
			return err
		}
	}
	if p.projected != nil {
		slices.Sort(p.projected.topics)
	}

	slices.Sort(d.numbers[start:])
	p.numbers = slices.Compact(d.numbers[start:]) // quiet topics share blocks
	d.numbers = d.numbers[:start+len(p.numbers)]
	if len(d.numbers) > directBlocks {
		return ErrTooLarge
	}

	pages := make([]format.Page, 0, 4)
	for i, number := range p.numbers {
		if page := number / format.PageBlocks; i == 0 || page != p.numbers[i-1]/format.PageBlocks {
			pages = append(pages, p.dir.BlockPages[page].Page)
		}
	}
	d.prefetchIndex(p, pages)
	return nil
}

// want adds the numbers of a matching topic's blocks.
func (d *directRead) want(p *part, t *format.Topic) error {
	if t.Last <= d.end || t.First > d.last {
		return nil
	}

	d.topics++
	d.bytes += portion(t.Bytes, t.First, t.Last, d.end+1, d.last).Estimate
	if d.topics > directTopics || d.bytes > uint64(d.Direct) {
		return ErrTooLarge
	}
	p.listTopic(t.ID)

	projected := d.takesProjection(p, t)
	if projected {
		if p.projected == nil {
			p.projected = new(projectedRead)
		}
		p.projected.topics = append(p.projected.topics, t.ID)
	}

	first, start := p.file.Meta.First, len(d.numbers)
	for number := range t.BlocksIn(projected) {
		if page := p.dir.BlockPages[number/format.PageBlocks]; d.overlaps(first, page.First, page.Last) {
			d.numbers = append(d.numbers, number)
		}
		if len(d.numbers)-start > directBlocks {
			return ErrTooLarge
		}
	}
	return nil
}

// takesProjection chooses the order for a topic. A projected topic has several pieces in the row groups, so a reader of
// much of it needn't count them. For the end of a topic, it takes the order that a scan would.
func (d *directRead) takesProjection(p *part, t *format.Topic) bool {
	if wantsAQuarter := portion(4, t.First, t.Last, d.end+1, d.last).Estimate > 0; wantsAQuarter || !t.Projected() {
		return t.Projected()
	}

	alone := &part{file: p.file, dir: p.dir, wanted: blockSet{}, projected: &projectedRead{blocks: blockSet{}}}
	for block := range t.Blocks() {
		alone.wanted.add(block)
	}
	d.planProjected(alone, t)
	return d.mayProject() && d.prefersProjection(alone)
}

// overlaps reports whether the read has some of the seqs [first, last], which count from base.
func (d *directRead) overlaps(base uint64, first, last uint32) bool {
	return base+uint64(last) > d.end && base+uint64(first) <= d.last
}

// findBlocks adds the wanted blocks of a file to d.blocks. Their seqs then count from the start of the first range, as
// if all files belonged to it.
func (d *directRead) findBlocks(p *part) error {
	for numbers := p.numbers; len(numbers) > 0; {
		var wanted pageSet
		page := numbers[0] / format.PageBlocks
		for ; len(numbers) > 0 && numbers[0]/format.PageBlocks == page; numbers = numbers[1:] {
			wanted.add(numbers[0])
		}

		blocks, err := d.blocksIn(p, int(page), wanted)
		if err != nil {
			return err
		}
		for i := range blocks {
			b, base := &blocks[i], p.file.Meta.First
			if !d.overlaps(base, b.First, b.Last) {
				continue
			}
			if base+uint64(b.Last)-d.first >= math.MaxUint32 {
				return ErrTooLarge
			}
			b.First += uint32(base - d.first)
			b.Last += uint32(base - d.first)
			d.blocks = append(d.blocks, extent{Block: b, part: p})
		}
	}
	return nil
}

// load makes the wanted records of d.blocks the window.
func (d *directRead) load() error {
	size := estimate{bytes: int64(d.bytes), thinning: 1}
	pieces, missing := make([]piece, len(d.blocks)), d.blocks[:0]
	for i, e := range d.blocks {
		if k := (key{e.part.file, e.Off}); e.Bytes <= format.BlockBytes {
			pieces[i].cached, e.hot = d.Cache.blocks.peek(k)
			e.hot = e.hot || d.Cache.isHot(k)
		}
		pieces[i].extent = e
		if pieces[i].cached.records == nil {
			missing = append(missing, e)
		}
		size.decoded += int64(e.Bytes)
		size.records += int64(e.Count / e.Topics)
	}
	if size.decoded > directDecodedBytes {
		return ErrTooLarge
	}
	d.eachFile(missing, d.prefetchParts)

	start, end := d.start(), uint32(d.last-d.first)
	d.loading, d.w = &loading{end: end}, newWindow(size)
	d.q.BytesExamined += size.decoded
	one := decoder{scan: d.Scan, yield: d.q.Yield}
	one.decode(pieces, true)
	d.q.BytesRead += one.read
	d.q.BytesExamined -= one.spared
	if errors.Is(one.err, errOverflow) {
		return ErrTooLarge
	} else if one.err != nil {
		return one.err
	}

	d.loading, d.blocks, d.end = nil, nil, d.last
	return d.order(start, end, 0)
}
