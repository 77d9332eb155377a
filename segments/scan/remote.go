package scan

import (
	"cmp"
	"slices"

	"chorale/segments/files"
	"chorale/segments/format"
)

// AheadBytes is about how many bytes of decoded blocks a reader requests from the object store before it needs them.
const AheadBytes = 32 << 20

// PrefetchIndex starts to fetch the indexes of a file. It does nothing if the file is local or the indexes are cached.
func (s *Scanner) PrefetchIndex(f *files.File) {
	if f.Remote != nil && !s.Cache.indexes.has(f) {
		f.Remote.Prefetch([]format.Part{f.Footer.Sections[format.BlockIndex], f.Footer.Sections[format.TopicIndex]})
	}
}

// Prefetch starts to fetch the remote blocks of the next windows, up to about AheadBytes. It returns the decoded size of all
// blocks that the scan has yet to load.
func (c *Scan) Prefetch() (left int64) {
	if !slices.ContainsFunc(c.parts, func(p part) bool { return p.file.Remote != nil }) {
		return 0
	}
	n, _ := c.span(uint32(c.end+1-c.first), AheadBytes)
	c.eachRemote(c.blocks[:n], files.Remote.Prefetch)
	for _, e := range c.blocks {
		left += int64(e.bytes)
	}
	return left
}

// eachRemote passes the blocks of each remote file to the callback, in file order. It skips blocks that are in memory.
func (c *Scan) eachRemote(blocks []extent, use func(files.Remote, []format.Part)) {
	parts := make([][]format.Part, len(c.parts))
	for _, e := range blocks {
		if p := &c.parts[e.part]; p.file.Remote != nil && !c.Cache.blocks.has(key{p.file, e.block}) {
			parts[e.part] = append(parts[e.part], p.index.Blocks[e.block].Part())
		}
	}
	for i, list := range parts {
		if len(list) > 0 {
			slices.SortFunc(list, func(a, b format.Part) int { return cmp.Compare(a.Off, b.Off) })
			use(c.parts[i].file.Remote, list)
		}
	}
}
