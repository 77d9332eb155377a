// Package scan reads the wanted messages of one range of the stream from its data files.
package scan

import (
	"errors"

	"chorale/segments/files"
	"chorale/segments/format"
	"chorale/topic"
)

// Scanner is what all scans of a history share.
type Scanner struct {
	Cache  *Cache
	Topics *topic.Table
	Window int // bytes to load at a time; more if blocks overlap
	// OnDamage is called with a file that is damaged or absent.
	OnDamage func(f *files.File, cause error)
}

// WindowBytes is the usual size of a window. It should fit into the CPU cache, because records aren't read in the order in
// which they lie there.
const WindowBytes = 4 << 20

// Cache keeps indexes and decoded blocks for all readers. Each kind has its own limit, so that a reader of many blocks doesn't
// evict the indexes, which every reader needs. It is safe for concurrent use.
type Cache struct {
	indexes *cache[*files.File, *format.Index]
	blocks  *cache[key, []byte]
}

// NewCache returns a cache with up to limit bytes of indexes, and as many of blocks.
func NewCache(limit int64) *Cache {
	return &Cache{newCache[*files.File, *format.Index](limit), newCache[key, []byte](limit)}
}

// Bytes returns how much memory the cache uses.
func (c *Cache) Bytes() int64 { return c.indexes.Bytes() + c.blocks.Bytes() }

// key names a block.
type key struct {
	file  *files.File
	block uint32
}

// reportDamage calls OnDamage if err says that the file is damaged. It returns err.
func (s *Scanner) reportDamage(f *files.File, err error) error {
	if errors.Is(err, format.ErrCorrupt) {
		s.OnDamage(f, err)
	}
	return err
}

// Output is where a read appends its records.
type Output struct {
	Bytes []byte
	Limit int // of the length of Bytes; the first record may exceed it
	Count int
	Full  bool // the next record did not fit
}

// Add appends a record if it fits.
func (o *Output) Add(padded []byte) bool {
	if len(o.Bytes)+len(padded) > o.Limit && o.Count > 0 {
		o.Full = true
		return false
	}
	o.Bytes = append(o.Bytes, padded...)
	o.Count++
	return true
}
