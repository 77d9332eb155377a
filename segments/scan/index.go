package scan

import (
	"errors"
	"math/bits"
	"slices"
	"sync"

	"chorale/internal/topic"
	"chorale/segments/format"
)

// This file reads the indexes of each file (part) of a scan. The topic index gives the numbers of a topic's
// blocks, and the block index gives their offsets and seqs. Both are trees: the file's directory lists pages, a page's
// table lists leaves, and the leaves have the entries. A page's body is all its leaves. All levels are cached.

// pagesAhead is how many pages of an index a scan requests at a time.
const pagesAhead = 128

// blockSet is a set of blocks. It has an element for each page of the block index, which is nil if the page has none of
// them. nil is the set of all blocks of the row groups.
type blockSet []*pageSet

// pageSet has a bit for each block of each leaf.
type pageSet [format.PageLeaves]uint16

func (s blockSet) add(block uint32) {
	page := &s[block/format.PageBlocks]
	if *page == nil {
		*page = new(pageSet)
	}
	(*page).add(block)
}

func (s *pageSet) add(block uint32) {
	s[block%format.PageBlocks/format.LeafBlocks] |= 1 << (block % format.LeafBlocks)
}

func (s blockSet) len() (n int) {
	for _, page := range s {
		if page != nil {
			n += page.len()
		}
	}
	return n
}

// list returns the numbers of the blocks, ascending.
func (s blockSet) list() []uint32 {
	numbers := make([]uint32, 0, s.len())
	for page, set := range s {
		for leaf := 0; set != nil && leaf < len(set); leaf++ {
			for rest := set[leaf]; rest != 0; rest &= rest - 1 {
				numbers = append(numbers, uint32(page*format.PageBlocks+leaf*format.LeafBlocks+bits.TrailingZeros16(rest)))
			}
		}
	}
	return numbers
}

func (s pageSet) len() (n int) {
	for _, leaf := range s {
		n += bits.OnesCount16(leaf)
	}
	return n
}

// wantedIn returns the wanted blocks of a page of the block index. It must have some.
func (p *part) wantedIn(page int) (s pageSet) {
	if p.wanted != nil {
		return *p.wanted[page]
	}

	for i := range s {
		left := p.dir.RowGroupBlocks - page*format.PageBlocks - i*format.LeafBlocks
		s[i] = 1<<min(max(left, 0), format.LeafBlocks) - 1
	}
	return s
}

func (p *part) indexKey(at format.Part) indexKey { return indexKey{p.file, at.Off, at.Bytes} }

// index returns a part of a file's indexes from the cache. On a miss, the callback must read the part, and return its
// decoded form and the memory that this takes.
func index[T any](c *Scan, p *part, at format.Part, load func() (T, int64, error)) (T, error) {
	if err := c.q.yield(); err != nil {
		var none T
		return none, err
	}

	cached := true
	read := func() (any, int64, error) {
		cached = false
		if err := c.openHandle(p); err != nil {
			return nil, 0, err
		}
		return load()
	}

	var v any
	var err error
	if c.q.Impatient {
		v, err = c.Cache.indexes.getAlone(p.indexKey(at), read)
	} else {
		v, err = c.Cache.indexes.get(p.indexKey(at), read)
	}

	c.countIndex(p, at, cached)
	result, _ := v.(T)
	return result, c.reportDamage(p.file, err)
}

// countIndex notes that the scan has examined a part of a file's indexes.
func (c *Scan) countIndex(p *part, at format.Part, cached bool) {
	c.q.BytesExamined += at.Bytes
	c.q.indexBytes += at.Bytes
	c.q.indexReads.add(p.file, at)
	if cached {
		c.q.cachedIndexBytes += at.Bytes
	} else {
		c.q.BytesRead += at.Bytes
	}
}

// readDirectories sets the directory of each part.
func (c *Scan) readDirectories() (err error) {
	// Request them all first, so that the reads overlap.
	for _, p := range c.parts {
		if at := p.file.Footer.Sections[format.PageDirectory]; !c.Cache.indexes.has(p.indexKey(at)) {
			c.prefetch(p, []format.Part{at})
		}
	}

	for _, p := range c.parts {
		p.dir, err = index(c, p, p.file.Footer.Sections[format.PageDirectory], func() (*format.Directory, int64, error) {
			d, err := p.file.Directory(p.handle)
			if err != nil {
				return nil, 0, err
			}
			return d, d.MemoryBytes(), nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// indexBytes returns the body or a leaf of a page. The cache holds them undecoded, because decoding makes them several
// times larger.
func (c *Scan) indexBytes(p *part, at format.Part) ([]byte, error) {
	return index(c, p, at, func() ([]byte, int64, error) {
		b, err := p.file.ReadPart(p.handle, at)
		return b, at.Bytes, err
	})
}

// table returns the leaves of a page.
func (c *Scan) table(p *part, page format.Page) ([]format.Leaf, error) {
	return index(c, p, page.Table, func() ([]format.Leaf, int64, error) {
		b, err := p.file.ReadPart(p.handle, page.Table)
		if err != nil {
			return nil, 0, err
		}
		return p.file.DecodeTable(page, b)
	})
}

// eachLeaf passes the bytes of the chosen leaves of a page to the callback. It reads the whole body if it needs most of
// it, or if each read would be a request to the object store. Otherwise it uses the body only if that is cached.
func (c *Scan) eachLeaf(
	p *part, page format.Page, leaves []format.Leaf, chosen []int, use func(i int, b []byte) error,
) (err error) {
	var body, b []byte
	needsBody := 2*len(chosen) > len(leaves) || p.file.Remote != nil
	if needsBody {
		if body, err = c.indexBytes(p, page.Body); err != nil {
			return err
		}
	} else if cached, ok := c.Cache.indexes.peek(p.indexKey(page.Body)); ok {
		body = cached.([]byte)
	}

	for _, i := range chosen {
		if body != nil {
			b = page.Cut(body, leaves[i])
			if !needsBody {
				c.countIndex(p, leaves[i].Part, true)
			}
		} else if b, err = c.indexBytes(p, leaves[i].Part); err != nil {
			return err
		}
		if err := use(i, b); err != nil {
			return err
		}
	}
	return nil
}

// blocksIn returns some entries of a page of the block index.
func (c *Scan) blocksIn(p *part, page int, wanted pageSet) ([]format.Block, error) {
	at := p.dir.BlockPages[page].Page
	leaves, err := c.table(p, at)
	if err != nil {
		return nil, err
	}

	chosen := make([]int, 0, format.PageLeaves)
	for i := range wanted {
		if wanted[i] != 0 {
			chosen = append(chosen, i)
		}
	}
	if slices.Max(chosen) >= len(leaves) {
		return nil, c.reportDamage(p.file, p.file.Damage(at.Table.Off, errors.New("a page has too few leaves")))
	}

	blocks := make([]format.Block, 0, wanted.len())
	err = c.eachLeaf(p, at, leaves, chosen, func(i int, b []byte) error {
		var buffer [format.LeafBlocks]format.Block
		all, err := p.file.DecodeBlocks(buffer[:0], p.dir, page*format.PageBlocks+i*format.LeafBlocks, leaves[i], b)
		for k := range all {
			if wanted[i]>>k&1 == 1 {
				blocks = append(blocks, all[k])
			}
		}
		return c.reportDamage(p.file, err)
	})
	return blocks, err
}

// block returns an entry of the block index. It keeps the entry's leaf in p.leaves, for the neighbouring topics.
func (c *Scan) block(p *part, number uint32) (*format.Block, error) {
	leaf, page := number/format.LeafBlocks, int(number/format.PageBlocks)
	if p.leaves[leaf] == nil {
		var wanted pageSet
		wanted[leaf%format.PageLeaves] = 1<<format.LeafBlocks - 1
		c.prefetchIndex(p, []format.Page{p.dir.BlockPages[page].Page})
		blocks, err := c.blocksIn(p, page, wanted)
		if err != nil {
			return nil, err
		}
		if p.leaves == nil {
			p.leaves = make(map[uint32][]format.Block)
		}
		p.leaves[leaf] = blocks
	}
	return &p.leaves[leaf][number%format.LeafBlocks], nil
}

// eachTopic passes the matching topics of a file to the callback, in tree order. It reads only the leaves that may
// have such topics.
func (c *Scan) eachTopic(p *part, f *topic.Filters, use func(*format.Topic) error) error {
	return c.eachTopicPage(p, f, func(page int) error { return c.eachTopicIn(p, f, page, use) })
}

// eachTopicPage passes the pages of a topic index that may have matching topics to the callback. It requests them
// ahead.
func (c *Scan) eachTopicPage(p *part, f *topic.Filters, use func(page int) error) error {
	pages := p.dir.Search(f)
	for i, page := range pages {
		if i%pagesAhead == 0 {
			c.prefetchTopics(p, pages[i:min(i+pagesAhead, len(pages))])
		}
		if err := use(page); err != nil {
			return err
		}
	}
	return nil
}

// topicBuffers holds buffers for the entries of a leaf.
var topicBuffers = sync.Pool{New: func() any { return new([]format.Topic) }}

// eachTopicIn is like eachTopic, for one page.
func (c *Scan) eachTopicIn(p *part, f *topic.Filters, page int, use func(*format.Topic) error) error {
	at := p.dir.TopicPages[page].Page
	leaves, err := c.table(p, at)
	if err != nil {
		return err
	}

	buffer := topicBuffers.Get().(*[]format.Topic)
	defer topicBuffers.Put(buffer)
	chosen, only := p.dir.SearchLeaves(f, page, leaves), f
	if len(chosen) == len(leaves) && f.CoversAll(p.dir.Bound(page), p.dir.Bound(page+1)) {
		only = nil
	}
	return c.eachLeaf(p, at, leaves, chosen, func(i int, b []byte) error {
		topics, err := p.file.DecodeTopics((*buffer)[:0], p.dir, leaves[i], b, only)
		if err != nil {
			return c.reportDamage(p.file, err)
		}
		*buffer = topics
		for k := 0; k < len(topics) && err == nil; k++ {
			err = use(&topics[k])
		}
		return err
	})
}
