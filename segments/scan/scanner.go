// Package scan reads the wanted messages of one range of the stream from its data files.
//
// A Query says what a reader wants. A Scan finds the blocks for it in the indexes, and loads them in windows: the
// wanted messages of consecutive seqs, sorted in memory. All scans share a Cache, and a Budget for their windows.
// A direct read loads the few messages of a small reader from many ranges at once.
package scan

import (
	"encoding/binary"
	"errors"
	"sync/atomic"

	"chorale/internal/message"
	"chorale/segments/files"
	"chorale/segments/format"
)

// Scanner holds the cache and the settings that all scans of a history share.
type Scanner struct {
	Cache  *Cache
	Budget *Budget
	Window int // bytes to load at a time; more if blocks overlap
	Order  Order
	Direct int   // bytes of messages up to which a direct read joins ranges in a window; at most DirectBytes
	Gap    int64 // unwanted bytes between two blocks that a scan reads along with them; see GapBytes
	// Downloads limits the compressed blocks that scans have fetched for their next windows; see download.go.
	Downloads *Budget

	// Go, if not nil, runs a function in a new goroutine. Files in the object store need it.
	Go func(func())
	// Processors, if not nil, returns how many processors all scans together may use now. It needs Go.
	Processors func() int
	// OnDamage is called with a file that is damaged or absent.
	OnDamage func(f *files.File, cause error)

	decoding atomic.Int32 // how many goroutines are decoding blocks
}

// takeProcessors returns how many goroutines a scan may use for decoding: at least one, and at most as many as it
// wants. The caller must subtract them from s.decoding afterwards.
func (s *Scanner) takeProcessors(wanted int) int {
	n := 1
	if wanted > 1 && s.Processors != nil {
		n = max(min(wanted, s.Processors()-int(s.decoding.Load())), 1)
	}
	s.decoding.Add(int32(n))
	return n
}

// WindowBytes is the size of a window, unless its blocks overlap further. Each slow reader keeps one, and its first
// message waits for one, so windows are small.
const WindowBytes = 512 << 10

// Cache keeps indexes and decoded blocks for all readers. Indexes and blocks have separate limits, so a reader of many
// blocks doesn't evict the indexes, which every reader needs. A Cache is safe for concurrent use.
type Cache struct {
	indexes *cache[indexKey, any]
	blocks  *cache[key, cachedBlock]
	asked   []atomic.Uint32 // hashes of the blocks that small readers have asked for lately; see isHot
}

// Cache.asked has an element for each block of sharedBlockBytes that fits into the cache, up to mostAsked.
const mostAsked = 1 << 18

// NewCache returns an empty cache. The limit is in bytes, and applies separately to indexes and to blocks.
func NewCache(limit int64) *Cache {
	asked := make([]atomic.Uint32, min(limit/sharedBlockBytes+1, mostAsked))
	return &Cache{newCache[indexKey, any](limit), newCache[key, cachedBlock](limit), asked}
}

// isHot notes that a small reader needs a block that isn't cached, and reports whether one needed it shortly before.
//
// Only such blocks are worth their memory. The clients of a crowd each need other blocks, and so do loads from a
// history that is far larger than the cache. This is the doorkeeper of TinyLFU (Einziger, Friedman and Manes, "TinyLFU:
// a highly efficient cache admission policy", 2017), as a table in which a new block replaces an older one.
func (c *Cache) isHot(k key) bool {
	const golden = 0x9e3779b97f4a7c15 // Fibonacci hashing; a random seed would keep a simulation from repeating
	hash := uint32((binary.LittleEndian.Uint64(k.file.Meta.Hash[:]) + uint64(k.off)) * golden >> 32)
	return c.asked[uint64(hash)*uint64(len(c.asked))>>32].Swap(hash) == hash
}

// Bytes returns how much memory the cache uses.
func (c *Cache) Bytes() int64 { return c.indexes.Bytes() + c.blocks.Bytes() }

// Clear empties the cache.
func (c *Cache) Clear() {
	c.indexes.clear()
	c.blocks.clear()
}

// indexKey identifies a directory, or the table, the body or a leaf of a page in the cache. A body has the same offset
// as its first leaf.
type indexKey struct {
	file       *files.File
	off, bytes int64
}

// key identifies a block in the cache.
type key struct {
	file *files.File
	off  int64
}

// reportDamage calls OnDamage if err says that the file is damaged. It returns err.
func (s *Scanner) reportDamage(f *files.File, err error) error {
	if errors.Is(err, format.ErrCorrupt) {
		s.OnDamage(f, err)
	}
	return err
}

// Output collects the records of a read.
type Output struct {
	Bytes []byte
	Limit int // maximum length of Bytes; only the first record may exceed it
	Count int
	Full  bool // the next record did not fit

	Blocks *message.Blocks // the bodies of the stubs among the records, or nil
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
