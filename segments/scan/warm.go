package scan

import (
	"slices"

	"chorale/segments/files"
	"chorale/segments/format"
)

// This file loads the indexes of a file into the cache before a reader asks for them. A crowd then needs the disk only
// for messages.

// WarmBytes returns how many bytes of indexes may be warm. The rest of the cache is for those that readers ask for.
func (c *Cache) WarmBytes() int64 { return c.indexes.limit / 2 }

// IndexBytes returns about how much of the cache the warm indexes of a file take.
func IndexBytes(f *files.File) int64 {
	stored := f.Footer.Sections[format.TopicIndex].Bytes + f.Footer.Sections[format.BlockIndex].Bytes
	return stored + stored/4 // for the decoded tables, and the entries of the cache
}

// Warmed lists what Warm has put into the cache. It holds no names of topics.
type Warmed struct {
	cache *Cache
	keys  []indexKey
}

// Drop removes the indexes from the cache. Otherwise those of replaced files would push out older ones that are in use.
func (w Warmed) Drop() {
	for _, k := range w.keys {
		w.cache.indexes.remove(k)
	}
}

// Warm loads the topic index and the block index of a local file. It calls yield before each page. The result is valid
// even after an error, which is one of Open.
func (s *Scanner) Warm(f *files.File, yield func() error) (Warmed, error) {
	w := Warmed{cache: s.Cache}
	c, err := s.refFiles(&Query{Yield: yield}, Range{Files: []*files.File{f}}, 0)
	if err != nil {
		return w, err
	}
	defer c.Close()

	p := c.parts[0]
	w.keys = append(w.keys, p.indexKey(f.Footer.Sections[format.PageDirectory]))
	var pages []format.Page
	for _, page := range p.dir.BlockPages {
		pages = append(pages, page.Page)
	}
	for _, page := range p.dir.TopicPages {
		pages = append(pages, page.Page)
	}

	for batch := range slices.Chunk(pages, pagesAhead) {
		c.prefetchIndex(p, batch)
		for _, page := range batch {
			w.keys = append(w.keys, p.indexKey(page.Table), p.indexKey(page.Body))
			if _, err = c.table(p, page); err == nil {
				_, err = c.indexBytes(p, page.Body)
			}
			if err != nil {
				return w, err
			}
		}
	}
	return w, nil
}
