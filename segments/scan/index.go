package scan

import (
	"math/bits"
	"unsafe"

	"chorale/internal/topic"
	"chorale/segments/format"
)

// pagesAhead is how many pages of an index a scan requests at a time.
const pagesAhead = 128

// blockSet is a bitmap of the numbers of blocks. nil is the set of all blocks.
type blockSet []uint64

const pageWords = format.PageBlocks / 64

func newBlockSet(d *format.Directory) blockSet { return make(blockSet, len(d.BlockPages)*pageWords) }

func (s blockSet) add(block uint32) { s[block/64] |= 1 << (block % 64) }

func (s blockSet) has(block uint32) bool { return s == nil || s[block/64]>>(block%64)&1 != 0 }

// wantedIn returns how many wanted blocks a page of the block index has.
func (p *part) wantedIn(page int) (n int) {
	if p.wanted == nil {
		return min(format.PageBlocks, p.dir.Blocks-page*format.PageBlocks)
	}
	for _, word := range p.wanted[page*pageWords:][:pageWords] {
		n += bits.OnesCount64(word)
	}
	return n
}

// index returns a part of a file's indexes from the cache. On a miss, the callback must read the part, and return its
// decoded form and the memory that this takes.
func index[T any](c *Scan, p *part, at format.Part, load func() (T, int64, error)) (T, error) {
	c.q.yield()
	if c.q.discarded != nil && c.q.discarded.Load() {
		var none T
		return none, errDiscarded
	}
	cached := true
	v, err := c.Cache.indexes.get(key{p.file, at.Off}, func() (any, int64, error) {
		cached = false
		if err := c.openHandle(p); err != nil {
			return nil, 0, err
		}
		return load()
	})
	c.q.BytesExamined += at.Bytes
	c.q.indexBytes += at.Bytes
	if cached {
		c.q.cachedIndexBytes += at.Bytes
	} else {
		c.q.BytesRead += at.Bytes
	}
	result, _ := v.(T)
	return result, c.reportDamage(p.file, err)
}

// readDirectories sets the directory of each part.
func (c *Scan) readDirectories() (err error) {
	for _, p := range c.parts {
		c.prefetchIndex(p, []format.Part{p.file.Footer.Sections[format.PageDirectory]})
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

// blockPage returns the entries of a page of the block index.
func (c *Scan) blockPage(p *part, page int) ([]format.Block, error) {
	at := p.dir.BlockPages[page].Part
	return index(c, p, at, func() (blocks []format.Block, _ int64, _ error) {
		b, err := p.file.ReadPart(p.handle, at)
		if err == nil {
			blocks = make([]format.Block, 0, min(format.PageBlocks, p.dir.Blocks-page*format.PageBlocks))
			blocks, err = p.file.DecodeBlocks(blocks, p.dir, page, b)
		}
		return blocks, int64(cap(blocks)) * int64(unsafe.Sizeof(format.Block{})), err
	})
}

// eachTopic passes the matching topics of a file to the callback, in tree order. It reads only the pages that may have
// such topics. The cache holds these pages undecoded, because decoding makes them several times larger.
func (c *Scan) eachTopic(p *part, f *topic.Filters, use func(*format.Topic) error) error {
	var topics []format.Topic
	pages := p.dir.Search(f)
	for i, page := range pages {
		if i%pagesAhead == 0 {
			c.prefetchTopics(p, pages[i:min(i+pagesAhead, len(pages))])
		}
		if err := c.eachTopicIn(p, f, page, &topics, use); err != nil {
			return err
		}
	}
	return nil
}

// eachTopicIn is like eachTopic, for one page. It decodes the page into *buffer.
func (c *Scan) eachTopicIn(
	p *part, f *topic.Filters, page int, buffer *[]format.Topic, use func(*format.Topic) error,
) error {
	at := p.dir.TopicPages[page].Part
	b, err := index(c, p, at, func() ([]byte, int64, error) {
		b, err := p.file.ReadPart(p.handle, at)
		return b, at.Bytes, err
	})
	if err != nil {
		return err
	}
	topics, err := p.file.DecodeTopics((*buffer)[:0], p.dir, page, b)
	if err != nil {
		return c.reportDamage(p.file, err)
	}
	*buffer = topics
	all := f.CoversAll(topics[0].Name, topics[len(topics)-1].Name)
	for k := range topics {
		if all || f.Match(topics[k].Name) {
			if err := use(&topics[k]); err != nil {
				return err
			}
		}
	}
	return nil
}

// search finds the blocks of a file that may have wanted messages after the scan's position. It adds their pages to
// c.pages. It needs no topic index if the whole file is wanted.
func (c *Scan) search(p *part) error {
	if !c.q.covers(&p.file.Meta) {
		p.wanted = newBlockSet(p.dir)
		if err := c.eachTopic(p, c.q.filters, func(t *format.Topic) error { return c.want(p, t) }); err != nil {
			return err
		}
	}
	for i, page := range p.dir.BlockPages {
		if page.Last >= c.start() && p.wantedIn(i) > 0 {
			c.pages = append(c.pages, p.pageRef(i))
		}
	}
	return nil
}

// want adds the wanted blocks of a matching topic to p.wanted.
func (c *Scan) want(p *part, t *format.Topic) error {
	if t.Last <= c.end {
		return nil
	}
	if c.q.Only != nil {
		return c.wantOne(p, t)
	}
	for block := range t.Blocks() {
		p.wanted.add(block)
	}
	return nil
}

// wantOne adds the block that has the topic's message from Query.Only, if there is one, to p.wanted.
func (c *Scan) wantOne(p *part, t *format.Topic) error {
	seq, ok := c.q.Only.Within(t.ID, max(t.First, c.end+1), t.Last)
	if !ok {
		return nil
	}
	at, found := uint32(seq-c.first), uint32(0)
	for found = range t.Blocks() {
		page := int(found / format.PageBlocks)
		if seq == t.Last || p.dir.BlockPages[page].Last < at { // the last message is in the last block
			continue
		}
		blocks, err := c.blockPage(p, page)
		if err != nil {
			return err
		}
		if blocks[found%format.PageBlocks].Last >= at {
			break
		}
	}
	p.wanted.add(found)
	return nil
}
