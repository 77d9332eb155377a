package scan

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/segments/format"
)

// This file fills a window, which holds a scan's wanted messages of consecutive seqs. Decoders read each block, or take
// it from the cache, and put it at the end of one of the window's buffers (chunks). The wanted records stay there, and
// the others are overwritten. Scan.Load sorts the window afterwards.
//
// An extent is a wanted block, and its part is its file. Seqs of type uint32 count from c.first, the start of the
// range. Query.Only is set in a read of the latest values, which wants at most one message per topic.

// piece is a block of a window.
type piece struct {
	extent
	at     int         // decoded size of the pieces before it
	cached cachedBlock // has no records unless Scan.newPiece has found it
	done   bool
}

// readBlocks adds the wanted records of blocks, which are in file order, to the window.
func (c *Scan) readBlocks(blocks []extent) error {
	pieces, at := make([]piece, len(blocks)), 0
	for i, e := range blocks {
		if err := c.openHandle(e.part); err != nil {
			return err
		}
		pieces[i] = c.newPiece(e)
		pieces[i].at = at
		at += int(e.Bytes)
	}
	return c.decodeAll(pieces)
}

// shareBytes is about how many bytes of decoded blocks a goroutine takes at a time from a window.
const shareBytes = 256 << 10

// decodeAll decodes all pieces. It uses more goroutines if the window is large and processors are idle.
//
// The first pass leaves out the blocks that other readers are loading into the cache. So readers of one range load
// different blocks in parallel.
func (c *Scan) decodeAll(pieces []piece) error {
	var shares [][]piece
	for rest := pieces; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].at-rest[0].at < shareBytes {
			n++
		}
		shares = append(shares, rest[:n])
		rest = rest[n:]
	}

	decoders := make([]decoder, c.takeProcessors(len(shares)))
	defer c.decoding.Add(-int32(len(decoders)))
	for len(c.loading.open) < len(decoders) {
		c.loading.open = append(c.loading.open, nil)
	}

	var next atomic.Int32
	decoders[0].yield = c.q.Yield
	wait.All(c.Go, len(decoders), func(i int) {
		d := &decoders[i]
		d.scan = c
		d.chunk = c.loading.open[i]
		for k := int(next.Add(1)) - 1; k < len(shares) && d.err == nil; k = int(next.Add(1)) - 1 {
			d.decode(shares[k], false)
		}
	})
	var err error
	for i := range decoders {
		err = cmp.Or(err, decoders[i].err)
	}

	// The second pass waits for the blocks that other readers were loading.
	if err == nil {
		decoders[0].decode(pieces, true)
		err = decoders[0].err
	}

	for i := range decoders {
		c.q.BytesRead += decoders[i].read
		c.q.BytesExamined -= decoders[i].spared
		c.loading.open[i] = decoders[i].chunk
	}
	return err
}

// errOverflow means that a window has far more bytes than were estimated. A shorter one must replace it.
var errOverflow = errors.New("the window is too large")

// addWanted adds the wanted records of a block to the window. They lie in the unused part of the chunk. It is safe for
// concurrent use.
func (c *Scan) addWanted(e extent, k *chunk, records []byte) error {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()

	l := c.loading
	for len(records) > 0 {
		r, rest, err := message.Split(records)
		if err != nil {
			return e.part.file.Damage(e.Off, err)
		}
		switch seq := r.Seq() - c.first; {
		case seq < uint64(e.First) || seq > uint64(e.Last) || len(k.records) >= maxChunkBytes:
			return e.part.file.Damage(e.Off, fmt.Errorf("seq %d doesn't belong to the block", r.Seq()))
		case r.Seq() <= c.end || seq > uint64(l.end): // it belongs to another window
		case !e.supplies(r.Topic()):
		case c.q.Only != nil && e.hot && !c.q.Only.Has(r.Topic(), r.Seq()): // the cache has whole blocks
		case c.q.Only != nil || (e.part.mayWant(r.Topic()) && c.q.sel.Match(r.Topic())):
			c.w.add(k, uint32(seq), records[:len(records)-len(rest)])
		default:
			l.unwanted++
		}
		records = rest
	}

	// A window of a single seq can't be shortened.
	if l.end > c.start() && c.w.bytes > max(c.reserved(), smallWindow)*3/2 {
		return errOverflow
	}
	return nil
}

// leastCachedBytes is the size below which caching a block takes about as long as decoding it.
const leastCachedBytes = 8 << 10

// cacheable reports whether a block is worth caching. One that compressed poorly isn't: decoding it again costs less
// than allocating memory for it. Nor is any block if Query.Only is set, because the scan then decodes just a part of
// it. A block from which the reader picks is cached if it is hot; see shared.go.
func (c *Scan) cacheable(e extent) bool {
	switch {
	case c.direct || c.picks(e):
		return e.hot
	case e.Stored > e.Bytes/4*3 || c.q.Only != nil:
		return false
	case e.Bytes < leastCachedBytes:
		return false
	case c.loading == nil || c.loading.decoded <= smallWindow:
		return true
	}

	// Two large readers seldom need the same block of quiet topics at the same time. It would only evict a busy topic.
	return e.Topics == 1 && !e.Projected
}

// cached reports whether the scan can take a block from the cache.
func (c *Scan) cached(e extent) bool {
	return (c.picks(e) || c.cacheable(e)) && c.Cache.blocks.has(key{e.part.file, e.Off})
}

// misses reports whether the heads of a block show that it has no record in the window. That is true of most blocks if
// a window is much shorter than a slice. misses doesn't look if the block probably has such a record.
func (c *Scan) misses(e extent, stored []byte) bool {
	first, last := max(e.First, c.start()), min(e.Last, c.loading.end)
	if uint64(e.Count)*uint64(last-first+1) > uint64(e.Last-e.First) {
		return false
	}

	found := false
	err := e.part.file.EachHead(*e.Block, stored, func(_ uint32, seq, _ uint64, _ int64) {
		found = found || (c.first+uint64(first) <= seq && seq <= c.first+uint64(last))
	})
	return err == nil && !found
}

// storedBuffers holds buffers for the stored bytes of neighbouring blocks.
var storedBuffers = sync.Pool{New: func() any { return new([]byte) }}

// decoder reads and decodes blocks in one goroutine. It changes its scan only through addWanted.
type decoder struct {
	scan   *Scan
	yield  func() error // may be nil
	read   int64        // bytes
	spared int64        // decoded bytes that needn't be examined; see Scan.misses
	err    error
	chunk  *chunk // the one that it is filling, or nil

	stored *[]byte // the bytes of part.file from offset off on
	part   *part
	off    int64
	parts  []format.Part // buffer that d.block reuses
}

// decode decodes those of the pieces that aren't decoded yet. If patient is false, it skips blocks that another reader
// is loading.
func (d *decoder) decode(pieces []piece, patient bool) {
	d.stored = storedBuffers.Get().(*[]byte)
	d.part = nil
	defer storedBuffers.Put(d.stored)

	for i := 0; i < len(pieces) && d.err == nil; i++ {
		if s := &pieces[i]; !s.done {
			if d.yield != nil {
				d.err = d.yield()
				if d.err != nil {
					return
				}
			}

			s.done, d.err = d.stub(pieces[i:])
			if s.done || d.err != nil {
				d.err = d.scan.reportDamage(s.part.file, d.err)
				continue
			}

			d.chunk = d.scan.w.ensureCapacity(d.chunk, s.BufferBytes())
			records, err := d.records(pieces[i:], d.chunk.records[len(d.chunk.records):], patient)
			if err == nil && records != nil {
				s.done = true
				err = d.scan.addWanted(s.extent, d.chunk, records)
			}
			d.err = d.scan.reportDamage(s.part.file, err)
		}
	}
}

// records decodes the block pieces[0] into buf, except for the records that Query.Only excludes. It returns nil if
// another reader is loading the block and patient is false.
func (d *decoder) records(pieces []piece, buf []byte, patient bool) ([]byte, error) {
	c, e := d.scan, pieces[0].extent
	if cached := pieces[0].cached; cached.records != nil {
		return cached.appendWanted(buf, e.part), nil
	}

	decode := func(buf []byte) ([]byte, error) {
		b, err := d.block(pieces)
		if err != nil {
			return nil, err
		}
		if !c.cacheable(e) && c.misses(e, b) {
			d.spared += int64(e.Bytes) - int64(e.Stored)
			return buf, nil
		}
		if c.q.Only != nil && !e.hot {
			return e.part.file.DecompressOnly(buf, *e.Block, b, c.q.Only.Has)
		}
		if !e.hot && e.Topics > 1 && c.picks(e) {
			return e.part.file.DecompressOnly(buf, *e.Block, b, func(id uint32, _ uint64) bool { return e.part.mayWant(id) })
		}
		return e.part.file.Decompress(buf, *e.Block, b)
	}

	if !c.cacheable(e) {
		return decode(buf)
	}

	load := func() (cachedBlock, int64, error) {
		records, err := decode(nil)
		b := newCachedBlock(records, e.Topics)
		return b, b.memory(), err
	}
	if e.hot {
		b, err := c.Cache.blocks.getAlone(key{e.part.file, e.Off}, load)
		return b.appendWanted(buf, e.part), err
	}

	entry := c.Cache.blocks.find(key{e.part.file, e.Off}, load)
	if !patient && !entry.ready() {
		return nil, nil
	}
	b, err := entry.wait()
	return append(buf, b.records...), err
}

// GapBytes is how many unwanted bytes cost less to copy than another system call. The blocks of one slice aren't
// neighbours, because those of the other slices lie between them. Query.BytesRead doesn't count gaps.
const GapBytes = 8 << 10

// block returns the stored bytes of pieces[0]. If they aren't buffered yet, it reads them together with the
// nearby blocks that follow. The read stops at the first block that is decoded or cached.
func (d *decoder) block(pieces []piece) ([]byte, error) {
	e := pieces[0].extent
	if e.part.file.Remote != nil {
		d.read += int64(e.Stored)
		return d.scan.download.stored[key{e.part.file, e.Off}], nil
	}

	if e.part != d.part || e.Off < d.off || e.Off >= d.off+int64(len(*d.stored)) {
		if err := d.scan.openHandle(e.part); err != nil { // only a direct read hasn't opened it yet
			return nil, err
		}

		parts, size := append(d.parts[:0], e.Part()), int64(e.Stored)
		for _, s := range pieces[1:] {
			gap := s.Off - e.Off - size
			near := s.part == e.part && (gap == 0 || (gap > 0 && gap <= d.scan.Gap && !d.scan.q.Impatient))
			if !near || size+gap+int64(s.Stored) > format.MaxRead || s.done || d.scan.cached(s.extent) {
				break
			}
			parts = append(parts, s.Part())
			size += gap + int64(s.Stored)
			d.read -= gap
		}

		*d.stored = slices.Grow((*d.stored)[:0], int(size))[:size]
		d.parts = parts
		d.part = e.part
		d.off = e.Off
		d.read += size
		if err := e.part.file.ReadParts(e.part.handle, parts, *d.stored); err != nil {
			return nil, err
		}
	}
	return (*d.stored)[e.Off-d.off:][:e.Stored], nil
}
