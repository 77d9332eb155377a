package scan

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/bits"
	"slices"
	"sync"

	"chorale/disk"
	"chorale/message"
	"chorale/segments/files"
	"chorale/segments/format"
)

// Scan reads the wanted messages of one range in seq order. Files are sorted by topic, so the scan works on one window of
// consecutive seqs at a time. It loads the window's wanted blocks and sorts their messages. No block spans two windows.
type Scan struct {
	*Scanner
	q           *Query
	first, last uint64 // first and last seq of the range
	messages    uint64 // number of messages in the files, wanted or not
	parts       []part
	blocks      []extent // blocks still to be loaded; sorted by first seq if they exceed one window
	later       []extent // blocks of this window that other readers are loading
	end         uint64   // last seq of the window
	handles     int      // how many parts have an open file
	w           *window
	pool        *sync.Pool // Close returns w to this pool
}

// part is a file with wanted messages. The scan calls Hold on the file, so that it stays on disk.
type part struct {
	file   *files.File
	handle disk.File // nil while it isn't needed
	index  *format.Index
}

// extent describes a wanted block. Its seqs are relative to the first seq of the range.
type extent struct {
	first, last uint32
	bytes       uint32 // size of the decoded records
	part        uint32 // index in parts
	block       uint32 // index in the part's Blocks
}

const (
	// maxHandles is how many files a scan leaves open between windows.
	maxHandles = 64
	// maxRun limits the size in bytes of a single read of adjacent blocks.
	maxRun = 1 << 20
)

// windows holds reusable buffers. Scans of similar size (by power of two) share a pool, so small scans don't get large buffers.
var windows [32]sync.Pool

// sparseWindows is for scans with Query.Only. Such a scan keeps few records, so the size of its blocks says little about how
// much memory it needs.
var sparseWindows sync.Pool

// Open starts a scan of the given files, which belong to the range [first, last]. The scan begins after seq pos, and the
// caller must close it. If Open returns files.ErrDropped, the caller must retry with the range's current files.
func (s *Scanner) Open(q *Query, first, last, pos uint64, list []*files.File) (*Scan, error) {
	c := &Scan{Scanner: s, q: q, first: first, last: last, end: pos}
	for _, f := range list {
		q.yield()
		c.messages += f.Meta.Messages
		if err := c.add(f, uint32(pos+1-first)); err != nil {
			c.Close()
			return nil, err
		}
	}
	total := int64(0)
	for _, e := range c.blocks {
		total += int64(e.bytes)
	}
	if total > int64(c.Window) { // otherwise one window has all blocks
		slices.SortFunc(c.blocks, func(a, b extent) int { return cmp.Compare(a.first, b.first) })
	}
	if c.pool = &windows[min(len(windows)-1, bits.Len64(uint64(total)))]; q.Only != nil {
		c.pool = &sparseWindows
	}
	if c.w, _ = c.pool.Get().(*window); c.w == nil {
		c.w = new(window)
	}
	return c, nil
}

// add adds a file's wanted blocks to the scan. It skips blocks that end before seq c.first+start.
func (c *Scan) add(f *files.File, start uint32) error {
	p, err := c.hold(f)
	if err != nil {
		return err
	}
	before := len(c.blocks)
	for _, i := range c.q.blocks(p.index, c.first, c.last) {
		b := &p.index.Blocks[i]
		if b.Last >= start {
			c.blocks = append(c.blocks, extent{b.First, b.Last, b.Bytes, uint32(len(c.parts) - 1), i})
		}
	}
	if len(c.blocks) == before {
		c.closeHandle(p)
		c.parts = c.parts[:len(c.parts)-1]
		_ = f.Unhold() // the reader doesn't care if a dropped file can't be deleted
	}
	return nil
}

// hold protects a file from deletion, appends it to c.parts and loads its index.
func (c *Scan) hold(f *files.File) (*part, error) {
	if err := f.Hold(); err != nil {
		return nil, err
	}
	c.parts = append(c.parts, part{file: f})
	p := &c.parts[len(c.parts)-1]
	index, err := c.Cache.indexes.get(f, func() (*format.Index, int64, error) {
		if err := c.openHandle(p); err != nil {
			return nil, 0, err
		}
		x, err := f.Index(p.handle)
		if err != nil {
			return nil, 0, err
		}
		c.q.BytesRead += f.IndexBytes()
		c.q.BytesExamined += f.IndexBytes()
		return x, x.MemoryBytes(), nil
	})
	if c.handles > maxHandles {
		c.closeHandles()
	}
	p.index = index
	return p, c.reportDamage(f, err)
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
		c.handles++
	}
	return err
}

func (c *Scan) closeHandle(p *part) {
	if p.handle != nil {
		_ = p.file.Release()
		p.handle = nil
		c.handles--
	}
}

func (c *Scan) closeHandles() {
	for i := range c.parts {
		c.closeHandle(&c.parts[i])
	}
}

// Close releases files and memory.
func (c *Scan) Close() {
	c.closeHandles()
	for _, p := range c.parts {
		_ = p.file.Unhold()
	}
	if c.pool != nil {
		c.pool.Put(c.w)
	}
	c.w = nil
}

// End returns the last seq of the window.
func (c *Scan) End() uint64 { return c.end }

// Last returns the last seq of the range.
func (c *Scan) Last() uint64 { return c.last }

// Done reports whether the window is the last one.
func (c *Scan) Done() bool { return c.end >= c.last }

// Load loads the next window and returns the decoded size of its blocks, in bytes.
func (c *Scan) Load() (int64, error) {
	start := uint32(c.end + 1 - c.first)
	c.Prefetch()
	chosen, size, end := c.choose(start)
	c.q.BytesExamined += int64(size)
	if c.q.Only == nil {
		c.w.reset(size)
	} else {
		c.w.reset(0) // few of the records are wanted
	}
	if err := c.readBlocks(chosen, c.first+uint64(end)); err != nil {
		return int64(size), err
	}
	if c.handles > maxHandles {
		c.closeHandles()
	}
	c.end = c.first + uint64(end)
	return int64(size), c.order(start, end)
}

// order sorts the window. It fails if sorting finds a duplicate seq, or if a scan of all topics has an unexpected gap.
func (c *Scan) order(start, end uint32) error {
	err := c.w.order(start, end)
	complete := c.messages == c.last-c.first+1 // no message has expired
	if n := uint64(end-start) + 1; err == nil && c.q.sel.All() && c.q.Only == nil && complete && uint64(len(c.w.refs)) != n {
		err = fmt.Errorf("%w: %d records for %d seqs", format.ErrCorrupt, len(c.w.refs), n)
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

// span returns how many blocks the next window has, and their decoded size. It takes blocks until it has at least the given
// number of bytes. Then it keeps taking blocks as long as the next block's seqs overlap those of the window. Such overlaps
// never extend past the end of a row group.
func (c *Scan) span(start uint32, least int) (n, size int) {
	for reach := start; n < len(c.blocks) && (size < least || c.blocks[n].first <= reach); n++ {
		size += int(c.blocks[n].bytes)
		reach = max(reach, c.blocks[n].last)
	}
	return n, size
}

// choose removes the next window's blocks from c.blocks. It returns them in file order, with their decoded size and the
// window's last seq.
func (c *Scan) choose(start uint32) (chosen []extent, size int, end uint32) {
	n, size := c.span(start, c.Window)
	chosen, c.blocks = c.blocks[:n], c.blocks[n:]
	end = uint32(c.last - c.first)
	if len(c.blocks) > 0 {
		end = c.blocks[0].first - 1
	}
	slices.SortFunc(chosen, func(a, b extent) int {
		return cmp.Or(cmp.Compare(a.part, b.part), cmp.Compare(a.block, b.block))
	})
	return chosen, size, end
}

// Emit appends the window's records to the output until the output is full. It returns the seq after which reading resumes.
func (c *Scan) Emit(out *Output) uint64 {
	w := c.w
	for _, ref := range w.refs[w.next:] {
		b := w.buf[int(uint32(ref))*message.Align:]
		if !out.Add(b[:message.Stride(message.Record(b).Size())]) {
			return c.first + ref>>32 - 1
		}
		w.next++
	}
	return c.end
}
