package scan

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/segments/files"
	"chorale/segments/format"
)

// Range is an interval of seqs with those of its files that may have wanted messages.
type Range struct {
	First, Last uint64
	Files       []*files.File
}

// Scan reads the wanted messages of one range in seq order. Files are sorted by topic, so the scan works on one window
// of consecutive seqs at a time. It loads the window's wanted blocks and sorts their messages. No block spans two
// windows.
//
// A range can have millions of blocks. So the scan keeps only a bit for each, and reads the block index as it advances.
type Scan struct {
	*Scanner
	q           *Query
	first, last uint64 // first and last seq of the range
	messages    uint64 // number of messages in the files, wanted or not
	parts       []*part
	pages       []pageRef // pages of the block index with wanted blocks, still to be read; sorted by first seq
	blocks      []extent  // wanted blocks from the other pages, still to be loaded; sorted by first seq
	end         uint64    // last seq of the window
	ahead       int       // see Ahead
	lease       *lease    // of the memory for the window, or nil
	w           *window   // nil between windows
	unwanted    int       // records of the window that no filter matches
}

// part is a file that may have wanted messages. The scan calls Hold on the file, so that it stays on disk.
type part struct {
	file   *files.File
	number int       // index in Scan.parts
	handle disk.File // nil while it isn't needed, and always between calls of the scan's exported methods
	dir    *format.Directory
	wanted blockSet
}

// pageRef names a page of a block index. A scan can have tens of thousands, so they are small and have no pointers.
type pageRef struct {
	first, last uint32 // seqs, relative to the first seq of the range
	part, page  int32  // indexes in Scan.parts and Directory.BlockPages
}

func (p *part) pageRef(page int) pageRef {
	return pageRef{p.dir.BlockPages[page].First, p.dir.BlockPages[page].Last, int32(p.number), int32(page)}
}

// extent is a wanted block.
type extent struct {
	*format.Block
	part      *part
	requested bool // by prefetchBlocks
}

// blocksAhead is about how many wanted blocks a scan looks up in the block index at a time.
const blocksAhead = 1024

// Open starts a scan that begins after seq pos, and requests its first blocks, up to aheadBytes decoded bytes. The
// caller must close the scan. If Open returns files.ErrDropped, the caller must retry with the range's current files.
func (s *Scanner) Open(q *Query, r Range, pos uint64, aheadBytes int) (*Scan, error) {
	c, err := s.hold(q, r, pos)
	if err != nil {
		return nil, err
	}
	defer c.closeHandles()
	if err = c.searchAll(); err == nil && aheadBytes > 0 {
		c.ahead, err = c.prefetchBlocks(aheadBytes)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// hold returns a scan that protects its files from deletion and has their directories.
func (s *Scanner) hold(q *Query, r Range, pos uint64) (*Scan, error) {
	c := &Scan{Scanner: s, q: q, first: r.First, last: r.Last, end: pos}
	for i, f := range r.Files {
		if err := f.Hold(); err != nil {
			c.Close()
			return nil, err
		}
		c.parts = append(c.parts, &part{file: f, number: i})
		c.messages += f.Meta.Messages
	}
	if err := c.readDirectories(); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// searchAll fills c.pages.
func (c *Scan) searchAll() error {
	for _, p := range c.parts[min(1, len(c.parts)):] { // so that the files aren't awaited one after the other
		if !c.q.covers(&p.file.Meta) {
			pages := p.dir.Search(c.q.filters)
			c.prefetchTopics(p, pages[:min(len(pages), pagesAhead)])
		}
	}
	for _, p := range c.parts {
		if err := c.search(p); err != nil {
			return err
		}
	}
	slices.SortStableFunc(c.pages, func(a, b pageRef) int { return cmp.Compare(a.first, b.first) })
	return nil
}

func (c *Scan) openHandle(p *part) error {
	if p.handle != nil {
		return nil
	}
	h, err := p.file.Acquire()
	if errors.Is(err, fs.ErrNotExist) {
		c.OnDamage(p.file, err)
		return fmt.Errorf("%w: %s", files.ErrNotHere, p.file.Path)
	}
	if err == nil {
		p.handle = h
	}
	return err
}

func (c *Scan) closeHandles() {
	for _, p := range c.parts {
		if p.handle != nil {
			_ = p.file.Release()
			p.handle = nil
		}
	}
}

// Close releases files and memory.
func (c *Scan) Close() {
	c.closeHandles()
	for _, p := range c.parts {
		_ = p.file.Unhold() // the reader doesn't care if a dropped file can't be deleted
	}
	c.dropWindow()
}

// End returns the last seq of the window.
func (c *Scan) End() uint64 { return c.end }

// Done reports whether the window is the last one.
func (c *Scan) Done() bool { return c.end >= c.last }

// Ahead returns the decoded size of the blocks that Open has requested.
func (c *Scan) Ahead() int { return c.ahead }

// start returns the seq at which the next window begins, relative to the start of the range.
func (c *Scan) start() uint32 { return uint32(c.end + 1 - c.first) }

// Skip makes the next window begin after seq, unless it would begin later.
func (c *Scan) Skip(seq uint64) {
	if seq > c.end {
		c.dropWindow()
		c.end = min(seq, c.last)
	}
}

// Load loads the next window and returns the decoded size of its blocks, in bytes. If the scan must wait for memory,
// Load loads nothing; see Waiting.
func (c *Scan) Load() (int64, error) {
	defer c.closeHandles()
	if c.w != nil {
		c.dropWindow()
	}
	n, size, err := c.next(c.Window)
	if err != nil || !c.takeWindow(c.blocks[:n]) {
		return 0, err
	}
	if _, err := c.prefetchBlocks(AheadBytes); err != nil {
		return 0, err
	}
	start, end := c.start(), uint32(c.last-c.first)
	chosen := slices.DeleteFunc(slices.Clone(c.blocks[:n]), func(e extent) bool { return e.Last < start })
	if c.blocks = slices.Delete(c.blocks, 0, n); len(c.blocks) > 0 {
		end = c.blocks[0].First - 1
	}
	if len(c.pages) > 0 {
		end = min(end, c.pages[0].first-1)
	}
	c.q.BytesExamined += int64(size)
	c.unwanted = 0
	if err := c.readBlocks(chosen, c.first+uint64(end)); err != nil {
		return int64(size), err
	}
	c.end = c.first + uint64(end)
	return int64(size), c.order(start, end)
}

// order sorts the window. It fails if sorting finds a duplicate seq, or if a scan of all topics has an unexpected gap.
func (c *Scan) order(start, end uint32) error {
	err := c.w.order(start, end)
	complete := c.messages == c.last-c.first+1 // no message has expired
	records, seqs := uint64(len(c.w.refs)+c.unwanted), uint64(end-start)+1
	if err == nil && c.q.filters.AllOrdinary() && c.q.Only == nil && complete && records != seqs {
		err = fmt.Errorf("%w: %d records for %d seqs", format.ErrCorrupt, records, seqs)
	}
	if err != nil && len(c.parts) == 1 {
		f := c.parts[0].file
		return c.reportDamage(f, f.Damage(format.HeaderBytes, err))
	}
	if err != nil { // it isn't known which file is damaged
		return fmt.Errorf("the %d files of messages %d to %d: %w", len(c.parts), c.first, c.last, err)
	}
	return nil
}

// next returns how many of c.blocks make up a window of at least the given decoded size, and the size that they have.
// It reads as much of the block index as that takes.
//
// It takes blocks until it has the size or has passed Query.Until. Then it keeps taking blocks as long as the next
// block's seqs overlap those of the window. Such overlaps never extend past the end of a row group.
func (c *Scan) next(least int) (n, size int, err error) {
	start := c.start()
	reach := start
	takes := func(first uint32) bool {
		return first <= reach || size < least && c.first+uint64(first) <= c.q.Until
	}
	for {
		switch {
		case len(c.pages) > 0 && (n == len(c.blocks) || c.pages[0].first <= c.blocks[n].First):
			if !takes(c.pages[0].first) {
				return n, size, nil
			}
			if err := c.readPages(n); err != nil {
				return 0, 0, err
			}
		case n < len(c.blocks) && takes(c.blocks[n].First):
			if b := c.blocks[n]; b.Last >= start {
				size += int(b.Bytes)
				reach = max(reach, b.Last)
			}
			n++
		default:
			return n, size, nil
		}
	}
}

// readPages moves the wanted blocks of the next pages to c.blocks. They must all belong after the first numSorted
// blocks.
func (c *Scan) readPages(numSorted int) error {
	n, reach := 0, c.pages[0].last // the pages up to that seq are needed soon in any case
	for blocks := 0; n < min(len(c.pages), pagesAhead) && (blocks < blocksAhead || c.pages[n].first <= reach); n++ {
		blocks += c.parts[c.pages[n].part].wantedIn(int(c.pages[n].page))
	}
	batch := slices.DeleteFunc(slices.Clone(c.pages[:n]), func(r pageRef) bool { return r.last < c.start() })
	c.pages = c.pages[n:]
	c.prefetchPages(batch)
	for _, r := range batch {
		p, page := c.parts[r.part], int(r.page)
		blocks, err := c.blockPage(p, page)
		if err != nil {
			return err
		}
		sparse := p.wantedIn(page) < len(blocks)/4
		for i := range blocks {
			b := &blocks[i]
			if !p.wanted.has(uint32(page*format.PageBlocks+i)) || b.Last < c.start() {
				continue
			}
			if sparse { // don't keep the whole page in memory
				b = new(*b)
			}
			c.blocks = append(c.blocks, extent{Block: b, part: p})
		}
	}
	slices.SortFunc(c.blocks[numSorted:], func(a, b extent) int { return cmp.Compare(a.First, b.First) })
	return nil
}

// prefetchPages requests pages of block indexes. It sorts the slice by file and offset.
func (c *Scan) prefetchPages(pages []pageRef) {
	slices.SortFunc(pages, func(a, b pageRef) int {
		return cmp.Or(cmp.Compare(a.part, b.part), cmp.Compare(a.page, b.page))
	})
	var parts []format.Part
	for i, r := range pages {
		p := c.parts[r.part]
		if parts = append(parts, p.dir.BlockPages[r.page].Part); i+1 == len(pages) || pages[i+1].part != r.part {
			c.prefetchIndex(p, parts)
			parts = nil
		}
	}
}

// Emit appends the window's records after seq pos to the output, until the output is full. It returns the seq after
// which reading resumes.
func (c *Scan) Emit(out *Output, pos uint64) uint64 {
	w := c.w
	for _, ref := range w.refs[w.next:] {
		b, seq := w.buf[int(uint32(ref))*message.Align:], c.first+ref>>32
		if seq > pos && !out.Add(b[:message.Stride(message.Record(b).Size())]) {
			return seq - 1
		}
		w.next++
	}
	c.dropWindow()
	return c.end
}
