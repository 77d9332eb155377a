package scan

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments/files"
	"chorale/segments/format"
)

// Range is an interval of seqs with those of its files that may have wanted messages.
type Range struct {
	First, Last uint64
	Files       []*files.File
}

// Scan reads the wanted messages of one range in seq order. Its caller alternates between Load and Emit.
//
// Files are sorted by topic within each row group, so the next message can be in any block of its group. Fetching
// messages one by one would decode a block once for each of its records, and a whole range doesn't fit into memory. So
// the scan works on one window of consecutive seqs at a time. It decodes the wanted blocks that overlap the window,
// keeps the wanted messages, and sorts them. A window ends where no wanted block continues, as at the end of a
// slice (format/slices.go), or earlier if the Budget has too little memory.
//
// For example, three large blocks have the seqs 1 to 900, 5 to 1,000, and 1,001 to 2,000. The first window is 1 to
// 1,000, and each block is decoded once. With memory for only half of it, the windows are 1 to 500 and 501 to 1,000,
// and the first two blocks are decoded twice.
//
// A range can have millions of blocks. So the scan keeps only a bit for each, and reads the block index as it advances.
type Scan struct {
	*Scanner
	q           *Query
	first, last uint64 // first and last seq of the range
	messages    uint64 // number of messages in the files, wanted or not
	wantedBytes int64  // estimated size of the wanted records; see order.go
	opened      uint64 // the seq after which wantedBytes counts
	sliceBytes  int64  // how much of that a scan of the projection would need at once
	parts       []*part
	remote      bool          // some of the files are read from the object store
	direct      bool          // its windows consist of whole ranges; see direct.go
	ranges      []directRange // of a direct read, from its window on

	// The position in the block indexes:
	allPages []pageRef // pages of the block index with wanted blocks, sorted by first seq
	pages    []pageRef // those that are still to be read
	blocks   []extent  // wanted blocks from the other pages, still to be loaded; sorted by first seq
	ahead    int       // see Ahead
	// In the object store, the pages that begin before this relative seq have been requested.
	pagesRequested uint32

	// The current window:
	end         uint64       // its last seq; while it is being loaded, that of the previous one
	reservation *reservation // of the memory for the window, or nil
	w           *window      // nil between windows
	loading     *loading     // nil unless the window is incomplete
	download    *download    // of a remote scan; nil once the window is loaded
}

// part is a file that may have wanted messages. The scan calls Ref on the file, so that it stays on disk.
type part struct {
	file    *files.File
	number  int       // index in Scan.parts
	handle  disk.File // nil while it isn't needed, and always between calls of the scan's exported methods
	dir     *format.Directory
	wanted  blockSet
	filters *topic.Filters            // match at least the wanted topics of this file
	topics  topicFilter               // has the wanted topics that the topic index has listed
	bytes   uint64                    // of all messages that these topics have in the file
	sparse  bool                      // the scan wants only a few records of each shared block; see Scan.picks
	leaves  map[uint32][]format.Block // leaves of the block index that Scan.block has decoded, by number

	projected *projectedRead // nil if only the row groups are read

	// Only a direct read uses these:
	topicPages []int    // that may have wanted topics
	numbers    []uint32 // of the wanted blocks, ascending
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
	hot       bool // it is worth caching, although it is small; see Scan.newPiece
}

const (
	// blocksAhead is about how many wanted blocks a scan looks up in the block index at a time.
	blocksAhead = 1024
	// idleBlocks is how many extents a scan may keep without memory from the budget. Each takes about extentBytes.
	idleBlocks  = 8192
	extentBytes = 96

	unlimited = math.MaxInt
)

// Open starts a scan that begins after seq pos. In a short or remote range, it also looks up the first blocks, up to
// aheadBytes decoded bytes. The caller must close the scan. If Open returns files.ErrDropped, the caller must retry
// with the range's current files.
func (s *Scanner) Open(q *Query, r Range, pos uint64, aheadBytes int) (*Scan, error) {
	c, err := s.refFiles(q, r, pos)
	if err != nil {
		return nil, err
	}
	defer c.closeHandles()

	err = c.searchAll()
	if isLong := c.wantedBytes > int64(aheadBytes); isLong && !c.remote {
		c.ahead = aheadBytes // its first message shouldn't wait for blocks that it needs much later
	} else if err == nil && aheadBytes > 0 {
		_, c.ahead, err = c.next(aheadBytes, idleBlocks)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// refFiles returns a scan that protects its files from deletion and has their directories.
func (s *Scanner) refFiles(q *Query, r Range, pos uint64) (*Scan, error) {
	c := &Scan{Scanner: s, q: q, first: r.First, last: r.Last, remote: r.Remote(), end: pos}
	c.parts = make([]*part, 0, len(r.Files))
	parts := make([]part, len(r.Files))
	for i, f := range r.Files {
		if err := f.Ref(); err != nil {
			c.Close()
			return nil, err
		}
		parts[i] = part{file: f, number: i, filters: q.filtersFor(&f.Meta)}
		c.parts = append(c.parts, &parts[i])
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
			pages := p.dir.Search(p.filters)
			c.prefetchTopics(p, pages[:min(len(pages), pagesAhead)])
		}
	}

	for _, p := range c.parts {
		if err := c.search(p); err != nil {
			return err
		}
	}

	c.chooseOrders()
	for _, p := range c.parts {
		c.addPages(p)
		p.sparse = c.isSparse(p)
	}
	slices.SortStableFunc(c.pages, func(a, b pageRef) int { return cmp.Compare(a.first, b.first) })
	c.allPages, c.opened = c.pages, c.end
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
	if err != nil {
		return err
	}

	p.handle = h
	if c.q.Impatient {
		p.handle = impatientFile{h, p.file}
	}
	return nil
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
		_ = p.file.Unref() // the reader doesn't care if a dropped file can't be deleted
	}
	c.dropWindow()
	c.dropDownload()
}

// Files returns the files that the scan keeps on the disk.
func (c *Scan) Files() (list []*files.File) {
	for _, p := range c.parts {
		list = append(list, p.file)
	}
	return list
}

// End returns the last seq of the window.
func (c *Scan) End() uint64 { return c.end }

// Done reports whether the window is the last one.
func (c *Scan) Done() bool { return c.end >= c.last }

// Ahead returns the decoded size of the wanted blocks, up to about the aheadBytes of Open.
func (c *Scan) Ahead() int { return c.ahead }

// start returns the seq at which the next window begins, relative to the start of the range.
func (c *Scan) start() uint32 { return uint32(c.end + 1 - c.first) }

// Skip makes the next window begin after seq, unless it would begin later or is being loaded.
func (c *Scan) Skip(seq uint64) {
	if seq > c.end && (c.loading == nil || seq >= c.first+uint64(c.loading.end)) {
		c.dropWindow()
		c.end = min(seq, c.last)
	}
}

// rewind forgets what the scan has read of the block index.
func (c *Scan) rewind() {
	c.blocks = nil
	c.pages = c.allPages
	for len(c.pages) > 0 && c.pages[0].last < c.start() {
		c.pages = c.pages[1:]
	}
}

// next returns how many of c.blocks make up a window of at least the given decoded size, and the size that they have.
// It reads as much of the block index as that takes, but gives up before c.blocks grows beyond maxBlocks.
//
// It takes blocks until it has the size or has passed Query.Until. Then it keeps taking blocks as long as the next
// block's seqs overlap those of the window. Such overlaps end with a row group at the latest, unless the
// projection is read.
func (c *Scan) next(least, maxBlocks int) (n, size int, err error) {
	start := c.start()
	reach := start // the highest seq of the blocks taken so far
	takes := func(first uint32) bool {
		return first <= reach || (size < least && c.first+uint64(first) <= c.q.Until)
	}

	for {
		switch {
		case len(c.pages) > 0 && (n == len(c.blocks) || c.pages[0].first <= c.blocks[n].First):
			// An unread page may have the next block.
			if !takes(c.pages[0].first) {
				return n, size, nil
			}
			pages, blocks := c.nextPages(reach)
			if len(c.blocks)+blocks > maxBlocks {
				return n, size, nil
			}
			c.blocks = slices.Grow(c.blocks, blocks)
			if err := c.readPages(pages, n); err != nil {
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

// nextPages returns how many of c.pages are best read together, and how many wanted blocks they have. The window
// needs all pages that begin by the seq reach.
func (c *Scan) nextPages(reach uint32) (n, blocks int) {
	for ; n < len(c.pages) && ((n < pagesAhead && blocks < blocksAhead) || c.pages[n].first <= reach); n++ {
		blocks += c.parts[c.pages[n].part].wantedIn(int(c.pages[n].page)).len()
	}
	return n, blocks
}

// readPages moves the wanted blocks of the next n pages to c.blocks. They must all belong after the first numSorted
// blocks.
func (c *Scan) readPages(n, numSorted int) error {
	c.requestRemotePages(n)
	batch := slices.DeleteFunc(slices.Clone(c.pages[:n]), func(r pageRef) bool { return r.last < c.start() })
	c.pages = c.pages[n:]
	c.prefetchPages(batch)

	for _, r := range batch {
		p, page := c.parts[r.part], int(r.page)
		blocks, err := c.blocksIn(p, page, p.wantedIn(page))
		if err != nil {
			return err
		}
		for i := range blocks {
			if blocks[i].Last >= c.start() {
				c.blocks = append(c.blocks, extent{Block: &blocks[i], part: p})
			}
		}
	}

	sortBlocks(c.blocks[numSorted:], byFirst)
	return nil
}

// remoteGap is how many unwanted bytes of a block index are fetched from the object store to save a request. They are
// cached, and serve the readers of other topics.
const remoteGap = 256 << 10

// remotePagesAhead is how many pages of the block indexes a scan requests from the object store at a time: about 2 MiB.
const remotePagesAhead = 512

// requestRemotePages requests many of c.pages, unless the next n are requested already. A reader of everything needs
// the pages of all stores in turn, so it would otherwise make a request for each page, and wait for it.
func (c *Scan) requestRemotePages(n int) {
	if !c.remote || n == 0 || c.pages[n-1].first < c.pagesRequested {
		return
	}

	lastNeeded := min(c.likelyLast(), c.q.Until)
	pages := slices.Clone(c.pages[:min(len(c.pages), max(n, remotePagesAhead))])
	c.pagesRequested = pages[len(pages)-1].first + 1
	c.prefetchPages(slices.DeleteFunc(pages, func(r pageRef) bool {
		return r.last < c.start() || c.first+uint64(r.first) > lastNeeded
	}))
}

// prefetchPages requests pages of block indexes. It sorts the slice by file and offset.
func (c *Scan) prefetchPages(pages []pageRef) {
	slices.SortFunc(pages, func(a, b pageRef) int {
		return cmp.Or(cmp.Compare(a.part, b.part), cmp.Compare(a.page, b.page))
	})

	var list []format.Page
	for i, r := range pages {
		p := c.parts[r.part]
		all := p.dir.BlockPages
		list = append(list, all[r.page].Page)
		if i+1 == len(pages) || pages[i+1].part != r.part {
			c.prefetchIndex(p, list)
			list = list[:0]
		} else if next := pages[i+1].page; p.file.Remote != nil && all[next].Table.Off-all[r.page+1].Table.Off <= remoteGap {
			for _, between := range all[r.page+1 : next] {
				list = append(list, between.Page)
			}
		}
	}
}

// Emit appends the window's records after seq pos to the output, until the output is full. It returns the seq after
// which reading resumes.
func (c *Scan) Emit(out *Output, pos uint64) uint64 {
	w := c.w
	w.admitStubs(out)
	for _, ref := range w.refs[w.next:] {
		w.prefetch()
		b := w.at(ref)
		seq := c.first + ref>>32
		if seq > pos && !out.Add(b[:message.Stride(message.Record(b).Size())]) {
			return seq - 1
		}
		w.next++
	}

	c.dropWindow()
	return c.end
}
