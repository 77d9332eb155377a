package segments

import (
	"io"

	"chorale/segments/format"
)

// This file is a merge's read-ahead in cold files. A merge reads about 150 KB at a time. With 30 ms for each request,
// that would allow 5 MB per second. So it requests its next indexes and blocks early, and finds them in the cache.
// Local files need none of this, because the operating system reads ahead.

const (
	// mergeAheadBytes is how many bytes of blocks a merge requests before it needs them: half of the smallest cache. The
	// stores that are written at the same time share them.
	mergeAheadBytes = 32 << 20
	// pagesAhead is how many pages of an index are requested at a time.
	pagesAhead = 4 * topicPagesAtOnce
)

// prefetchTopics requests the next pages of a topic index, for a caller that reads the pages [first, end) in order, and
// has got to the page at.
func prefetchTopics(f *file, d *format.Directory, first, at, end int) {
	if f.Remote == nil || (at-first)%pagesAhead != 0 {
		return
	}

	var parts []format.Part
	for _, page := range d.TopicPages[at:min(at+2*pagesAhead, end)] {
		parts = append(parts, page.Table, page.Body)
	}
	f.Remote.Prefetch(parts)
}

// blockPrefetcher goes through the kept blocks of an input in the same order as the copier, but ahead of it.
//
// It then goes on with the rest of the input's projection. The copier needs that next, but in spans of a few MiB, and
// would wait at the start of each.
type blockPrefetcher struct {
	in    *file
	r     io.ReaderAt
	dir   *format.Directory
	kept  []*keptPage // like copier.pages
	limit int64       // of ahead

	pages     []int         // the numbers of the pages of the block index that have needed blocks
	pagesRead int           // how many of them have been looked up
	blocks    []format.Part // looked up, but not yet requested
	ahead     int64         // bytes that are requested, but not yet read by the copier
}

func newBlockPrefetcher(in *file, r io.ReaderAt, d *format.Directory, kept []*keptPage, limit int64) *blockPrefetcher {
	p := &blockPrefetcher{in: in, r: r, dir: d, kept: kept, limit: limit}
	if in.Remote == nil {
		return p
	}

	for number, page := range kept {
		if page != nil {
			p.pages = append(p.pages, number)
		}
	}
	if len(p.pages) > 0 {
		for number := max(p.pages[len(p.pages)-1]+1, d.RowGroupPages()); number < len(kept); number++ {
			p.pages = append(p.pages, number)
		}
	}
	return p
}

// advance requests further blocks, before the copier reads the given number of bytes. It waits until half of
// the requested ones are used up, so that the requests are large.
func (p *blockPrefetcher) advance(bytes int64) error {
	p.ahead -= bytes
	if p.in.Remote == nil || p.ahead > p.limit/2 {
		return nil
	}

	var batch []format.Part
	for p.ahead < p.limit && (len(p.blocks) > 0 || p.pagesRead < len(p.pages)) {
		if len(p.blocks) == 0 {
			if err := p.readPage(); err != nil {
				return err
			}
			continue
		}
		batch = append(batch, p.blocks[0])
		p.ahead += p.blocks[0].Bytes
		p.blocks = p.blocks[1:]
	}
	p.in.Remote.Prefetch(batch)
	return nil
}

// readPage looks up the needed blocks of the next page.
func (p *blockPrefetcher) readPage() error {
	if p.pagesRead%pagesAhead == 0 {
		var parts []format.Part
		for _, number := range p.pages[p.pagesRead:min(p.pagesRead+2*pagesAhead, len(p.pages))] {
			page := p.dir.BlockPages[number]
			parts = append(parts, page.Table, page.Body)
		}
		p.in.Remote.Prefetch(parts)
	}

	number := p.pages[p.pagesRead]
	p.pagesRead++
	blocks, err := p.in.Blocks(nil, p.r, p.dir, number, number+1)
	for i, b := range blocks {
		isKept := p.kept[number] != nil && len(p.kept[number][i]) > 0
		if isKept || b.Projected {
			p.blocks = append(p.blocks, b.Part())
		}
	}
	return err
}
