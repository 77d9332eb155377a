package scan

import (
	"errors"
	"math"
	"slices"

	"chorale/segments/format"
)

// This file is the direct read, for a reader that wants little of each range: a load, or the client of a crowd.
//
// An ordinary scan is made for a range with millions of blocks. It compares orders, plans windows, and needs a
// goroutine to open the next range early. For five messages, that costs far more than decoding them. A direct read goes
// down the indexes of all its ranges together, and requests each level before it reads any of it. So the disk works on
// all ranges at once:
//
//	directories ─► pages of the topic indexes ─► pages of the block indexes ─► blocks
//
// The result is a Scan whose windows consist of whole ranges. So both kinds of reads have the same code to search the
// indexes, to request, decode and check blocks, and to give their files back.
//
// For example, an account has 7 KiB in each of five ranges. Its reader gets one window. A reader of 15 accounts gets
// three: two ranges, two more, and the last. A reader of 200 accounts has too much in the first range, and scans.

// A direct read ends before the range with which it would exceed one of these limits.
const (
	// DirectFiles is how many files it may have.
	DirectFiles = 256

	// It searches directPages pages of the topic indexes, and pagesPerFilter more for each filter, up to mostDirectPages.
	// So the reader of a large subtree gives up before it has read any.
	directPages, pagesPerFilter, mostDirectPages = 64, 32, 1024

	directTopics       = 4096
	directBlocks       = idleBlocks
	directDecodedBytes = stepWindows * WindowBytes // for each window
	impatientBytes     = directDecodedBytes / 2    // decoded; other loads wait meanwhile

	// One range may have rangeWindows times Scanner.Direct bytes of messages, and all together readWindows times.
	rangeWindows, readWindows = 4, 16
)

// DirectBytes is the default of Scanner.Direct. A window of that size doesn't need the Budget.
const DirectBytes = smallWindow

// ErrTooLarge means that a direct read has given up. Open can read the same ranges.
var ErrTooLarge = errors.New("the read is too large to be made at once")

// directRange is a range of a direct read, with the ranges after it that have no wanted file.
type directRange struct {
	parts  []*part
	last   uint64
	size   estimate
	blocks []extent // the wanted ones, in file order
}

// directRead counts what a direct read has found so far.
type directRead struct {
	*Scan
	pages, topics  int
	bytes, decoded int64
	numbers        []uint32 // of the wanted blocks, for one file after the other; see part.numbers
}

// ReadDirect returns a scan of the wanted messages after seq pos, and loads its first window unless it must wait for
// memory. The range r may consist of several ranges of the manifest, and may end within the last of them. Its files
// must be local.
//
// The scan ends early if the ranges have too many wanted messages. If the first one alone has, or if an impatient query
// needs several windows, ReadDirect fails with ErrTooLarge. So does Load if a window is far larger than its estimate.
// The other errors are those of Open and Load.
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
	if err = d.plan(); err == nil {
		_, err = c.loadRanges()
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// IsDirect reports whether the scan is a result of ReadDirect.
func (c *Scan) IsDirect() bool { return c.direct }

// plan sets d.ranges, and requests their blocks.
func (d *directRead) plan() error {
	d.ranges = make([]directRange, 0, min(len(d.parts), 8))
	for rest := d.parts; len(rest) > 0; {
		n, last := 1, d.last
		for n < len(rest) && rest[n].file.Meta.First == rest[0].file.Meta.First {
			n++
		}
		if n < len(rest) {
			last = rest[n].file.Meta.First - 1
		}
		d.ranges, rest = append(d.ranges, directRange{parts: rest[:n], last: last}), rest[n:]
	}

	if err := d.eachPart(d.findPages); err != nil {
		return err
	}
	if err := d.eachPart(d.requestPages); err != nil {
		return err
	}
	if err := d.eachPart(d.findTopics); err != nil {
		return err
	}
	d.blocks = make([]extent, 0, len(d.numbers))
	if err := d.eachPart(d.findBlocks); err != nil {
		return err
	}

	for _, r := range d.ranges {
		if err := d.q.yield(); err != nil {
			return err
		}
		d.eachFile(r.blocks, d.prefetchParts)
	}
	return nil
}

// eachPart takes one step for each file. If that fails with ErrTooLarge, the read ends before the file's range.
func (d *directRead) eachPart(step func(*directRange, *part) error) error {
	for i := range d.ranges {
		for _, p := range d.ranges[i].parts {
			err := step(&d.ranges[i], p)
			if errors.Is(err, ErrTooLarge) && i > 0 && !d.q.Impatient {
				d.ranges, d.last = d.ranges[:i], d.ranges[i-1].last
				return nil
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// findPages finds the pages of a file's topic index that may have wanted topics.
func (d *directRead) findPages(_ *directRange, p *part) error {
	p.topicPages = p.dir.Search(p.filters)
	d.pages += len(p.topicPages)
	if d.pages > min(directPages+pagesPerFilter*len(d.q.filters.Canonical()), mostDirectPages) {
		return ErrTooLarge
	}
	return nil
}

func (d *directRead) requestPages(_ *directRange, p *part) error {
	d.prefetchTopics(p, p.topicPages)
	return nil
}

// findTopics sets the numbers of a file's wanted blocks, and requests their pages of the block index.
func (d *directRead) findTopics(r *directRange, p *part) error {
	start := len(d.numbers)
	for _, page := range p.topicPages {
		if err := d.eachTopicIn(p, p.filters, page, func(t *format.Topic) error { return d.want(r, p, t) }); err != nil {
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
func (d *directRead) want(r *directRange, p *part, t *format.Topic) error {
	if t.Last <= d.end || t.First > d.last {
		return nil
	}

	if d.q.Only != nil {
		block, ok, err := d.blockOfValue(p, t)
		if !ok {
			return err
		}
		p.topics.add(t.ID)
		d.numbers = append(d.numbers, block)
		return d.count(r, t.Bytes/t.Messages, 1)
	}

	share := func(n uint64) uint64 { return portion(n, t.First, t.Last, d.end+1, d.last).Estimate }
	if err := d.count(r, share(t.Bytes), share(t.Messages)); err != nil {
		return err
	}
	p.topics.add(t.ID)

	projected := d.takesProjection(p, t)
	if projected {
		if p.projected == nil {
			p.projected = new(projectedRead)
		}
		p.projected.topics = append(p.projected.topics, t.ID)
	}

	first, start := p.file.Meta.First, len(d.numbers)
	for number := range t.BlocksIn(projected) {
		if page := &p.dir.BlockPages[number/format.PageBlocks]; d.overlaps(first, page.First, page.Last) {
			d.numbers = append(d.numbers, number)
		}
		if len(d.numbers)-start > directBlocks {
			return ErrTooLarge
		}
	}
	return nil
}

// count adds the wanted messages of a topic to their range.
func (d *directRead) count(r *directRange, bytes, messages uint64) error {
	d.topics++
	d.bytes += int64(bytes)
	r.size.bytes += int64(bytes)
	r.size.records += int64(messages)

	window := int64(d.Direct)
	exceedsWindow := r.size.bytes > window && r.size.bytes > min(rangeWindows*window, d.windowLimit())
	if exceedsWindow || d.topics > directTopics || d.bytes > readWindows*window || (d.q.Impatient && d.bytes > window) {
		return ErrTooLarge
	}
	return nil
}

// takesProjection chooses the order for a topic. A projected topic has several pieces in the row groups, so a reader of
// much of it needn't count them. For the end of a topic, it takes the order that a scan would.
func (d *directRead) takesProjection(p *part, t *format.Topic) bool {
	if wantsAQuarter := portion(4, t.First, t.Last, d.end+1, d.last).Estimate > 0; wantsAQuarter || !t.Projected() {
		return t.Projected()
	}

	alone := &part{file: p.file, dir: p.dir}
	alone.beginSearch()
	for block := range t.Blocks() {
		alone.wanted.add(block)
	}
	d.planProjected(alone, t.TopicVolume, t.Projected())
	for block := range t.GatheredBlocks() {
		alone.projected.blocks.add(block)
	}
	return d.mayProject() && d.prefersProjection(alone)
}

// overlaps reports whether the read has some of the seqs [first, last], which count from base.
func (d *directRead) overlaps(base uint64, first, last uint32) bool {
	return base+uint64(last) > d.end && base+uint64(first) <= d.last
}

// findBlocks adds the wanted blocks of a file to its range. Their seqs then count from the start of the first range, as
// if all files belonged to it.
func (d *directRead) findBlocks(r *directRange, p *part) error {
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
			r.blocks = d.blocks[len(d.blocks)-len(r.blocks)-1:]
			r.size.decoded += int64(b.Bytes)
			d.decoded += int64(b.Bytes)
		}
	}

	if r.size.decoded > directDecodedBytes || d.decoded > AheadBytes || (d.q.Impatient && d.decoded > impatientBytes) {
		return ErrTooLarge
	}
	return nil
}

// loadRanges is Load for a direct read. Its window has as many ranges as fit into Scanner.Direct, and at least one.
func (c *Scan) loadRanges() (int64, error) {
	if c.w != nil {
		c.dropWindow()
	}
	for len(c.ranges) > 0 && c.ranges[0].last <= c.end {
		c.ranges = c.ranges[1:]
	}

	size, last, n := estimate{thinning: 1}, c.last, 0
	for _, r := range c.ranges {
		if n > 0 && (size.bytes+r.size.bytes > int64(c.Direct) || size.decoded+r.size.decoded > directDecodedBytes) {
			break
		}
		size.blocks += len(r.blocks)
		size.bytes += r.size.bytes
		size.records += r.size.records
		size.decoded += r.size.decoded
		last, n = r.last, n+1
	}
	if !c.reserve(size) {
		return 0, nil
	}

	start, end := c.start(), uint32(last-c.first)
	pieces, decoded := make([]piece, 0, size.blocks), int64(0)
	for _, r := range c.ranges[:n] {
		for _, e := range r.blocks {
			if e.Last >= start {
				pieces = append(pieces, c.newPiece(e))
				decoded += int64(e.Bytes)
			}
		}
	}

	c.loading, c.w = &loading{end: end}, newWindow(size)
	one := decoder{scan: c, yield: c.q.Yield}
	one.decode(pieces, true)
	c.q.BytesRead += one.read
	c.q.BytesExamined += decoded - one.spared
	if errors.Is(one.err, errOverflow) {
		return 0, ErrTooLarge
	} else if one.err != nil {
		return 0, one.err
	}

	c.loading, c.end = nil, last
	if c.Done() {
		c.ranges, c.blocks = nil, nil
	}
	return decoded, c.order(start, end, 0)
}
