package scan

import (
	"slices"
	"unsafe"

	"chorale/segments/format"
)

// This file searches the topic index of a file (part) for the blocks that a scan wants.
//
// A quiet topic lists a block for nearly each of its messages, and its 25 neighbours list the same ones. So the reader
// of a large subtree would decode a number for each message of the range before it delivers the first. Instead, it
// takes a summary of each page that it wants entirely. Summaries are cached, and don't depend on the filters or on the
// position, so the first reader of a crowd makes them for all.

// search finds the blocks of a file that may have wanted messages after the scan's position, in both orders. It needs
// no topic index if the whole file is wanted.
func (c *Scan) search(p *part) error {
	if c.q.covers(&p.file.Meta) {
		return nil
	}

	p.beginSearch()
	err := c.eachTopicPage(p, p.filters, func(page int) error {
		if c.q.Only == nil && p.filters.CoversAll(p.dir.Bound(page), p.dir.Bound(page+1)) {
			return c.wantPage(p, page)
		}
		return c.eachTopicIn(p, p.filters, page, func(t *format.Topic) error { return c.want(p, t) })
	})
	p.leaves = nil
	return err
}

// beginSearch gives the part an empty set of blocks for each of its orders.
func (p *part) beginSearch() {
	p.wanted = make(blockSet, len(p.dir.BlockPages))
	if p.dir.HasProjection() {
		p.projected = &projectedRead{blocks: make(blockSet, len(p.dir.BlockPages))}
	}
}

// addPages adds the pages of a file's block index that have wanted blocks to c.pages.
func (c *Scan) addPages(p *part) {
	add := func(page int) {
		if p.dir.BlockPages[page].Last >= c.start() {
			c.pages = append(c.pages, p.pageRef(page))
		}
	}

	if p.wanted == nil {
		for page := range p.dir.RowGroupPages() {
			add(page)
		}
	}
	for page, set := range p.wanted {
		if set != nil {
			add(page)
		}
	}
}

// want adds the wanted blocks of a matching topic to p.wanted.
func (c *Scan) want(p *part, t *format.Topic) error {
	if t.Last <= c.end {
		return nil
	}
	if c.q.Only != nil {
		block, ok, err := c.blockOfValue(p, t)
		if ok {
			p.wanted.add(block)
		}
		return err
	}

	c.wantVolume(p, t.TopicVolume, t.Projected())
	for block := range t.Blocks() {
		p.wanted.add(block)
	}
	if p.projected != nil && c.mayProject() {
		for block := range t.GatheredBlocks() {
			p.projected.blocks.add(block)
		}
	}
	return nil
}

// wantVolume notes a wanted topic, without its blocks.
func (c *Scan) wantVolume(p *part, t format.TopicVolume, projected bool) {
	p.topics.add(t.ID)
	p.bytes += t.Bytes
	c.planProjected(p, t, projected)
}

// blockOfValue returns the block that has the topic's message from Query.Only, if there is one.
// Only is set in a read of the latest values.
func (c *Scan) blockOfValue(p *part, t *format.Topic) (found uint32, ok bool, err error) {
	seq, ok := c.q.Only.Within(t.ID, max(t.First, c.end+1), min(t.Last, c.last))
	if !ok {
		return 0, false, nil
	}

	at := uint32(seq - p.file.Meta.First)
	for found = range t.Blocks() {
		page := int(found / format.PageBlocks)
		if seq == t.Last || p.dir.BlockPages[page].Last < at { // the last message is in the last block
			continue
		}
		b, err := c.block(p, found)
		if err != nil {
			return 0, false, err
		}
		if b.Last >= at {
			break
		}
	}
	return found, true, nil
}

// pageSummary is what a scan needs of a page of the topic index if it wants all of its topics. It is immutable, and
// holds no names.
type pageSummary struct {
	topics           []topicSummary
	blocks, gathered []uint32 // the unions of Topic.Blocks and of Topic.GatheredBlocks; the latter needs a projection
}

type topicSummary struct {
	id                           uint32
	projected                    bool
	messages, bytes, first, last uint64
}

// wantPage is like want, for all topics of a page. It also adds the blocks of the topics that end before the scan's
// position, which the scan drops when it reads the block index.
func (c *Scan) wantPage(p *part, page int) error {
	s, err := c.summary(p, page)
	if err != nil {
		return err
	}

	for _, t := range s.topics {
		if t.last > c.end {
			volume := format.TopicVolume{ID: t.id, Messages: t.messages, Bytes: t.bytes, First: t.first, Last: t.last}
			c.wantVolume(p, volume, t.projected)
		}
	}
	for _, block := range s.blocks {
		p.wanted.add(block)
	}
	if p.projected != nil && c.mayProject() {
		for _, block := range s.gathered {
			p.projected.blocks.add(block)
		}
	}
	return nil
}

// summary returns the summary of a page. In the cache, its key is the place of the whole page.
func (c *Scan) summary(p *part, page int) (*pageSummary, error) {
	at := p.dir.TopicPages[page].Page
	whole := format.Part{Off: at.Table.Off, Bytes: at.Table.Bytes + at.Body.Bytes}
	cached := true
	v, err := c.Cache.indexes.getAlone(p.indexKey(whole), func() (any, int64, error) {
		cached = false
		return c.summarize(p, page)
	})
	if err != nil {
		return nil, err
	}

	if cached {
		c.countIndex(p, at.Table, true)
		c.countIndex(p, at.Body, true)
	}
	return v.(*pageSummary), c.q.yield()
}

// summarize reads a page whose topics all match. It also returns the memory of the result.
func (c *Scan) summarize(p *part, page int) (*pageSummary, int64, error) {
	s, union := new(pageSummary), &part{dir: p.dir}
	union.beginSearch()
	err := c.eachTopicIn(p, p.filters, page, func(t *format.Topic) error {
		s.topics = append(s.topics, topicSummary{t.ID, t.Projected(), t.Messages, t.Bytes, t.First, t.Last})
		for block := range t.Blocks() {
			union.wanted.add(block)
		}
		if union.projected != nil {
			for block := range t.GatheredBlocks() {
				union.projected.blocks.add(block)
			}
		}
		return nil
	})

	s.topics, s.blocks = slices.Clone(s.topics), union.wanted.list()
	if union.projected != nil {
		s.gathered = union.projected.blocks.list()
	}
	return s, int64(cap(s.topics)*int(unsafe.Sizeof(topicSummary{})) + 4*(cap(s.blocks)+cap(s.gathered))), err
}
