package scan

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/segments/format"
)

// slot is a block of a window, with its place in the window's buffer.
type slot struct {
	extent
	at      int    // offset in window.buf
	records []byte // nil until the block is decoded; empty if Query.Only wants none of its records
}

// readBlocks decodes blocks into the window, and lists their wanted records. end is the window's last seq.
func (c *Scan) readBlocks(blocks []extent, end uint64) error {
	slices.SortFunc(blocks, inFileOrder)
	slots, at := make([]slot, len(blocks)), 0
	for i, e := range blocks {
		if err := c.openHandle(e.part); err != nil {
			return err
		}
		slots[i], at = slot{extent: e, at: at}, at+e.BufferBytes()
	}
	if err := c.decodeAll(slots); err != nil {
		return err
	}
	for _, s := range slots {
		c.q.yield()
		if err := c.addWanted(s, end); err != nil {
			return c.reportDamage(s.part.file, s.part.file.Damage(s.Off, err))
		}
	}
	return nil
}

// shareBytes is about how many bytes of decoded blocks a goroutine takes at a time from a window.
const shareBytes = 1 << 20

// decodeAll decodes all slots. It uses more goroutines if the window is large and processors are idle.
//
// The first pass leaves out the blocks that other readers are loading into the cache. So readers of one range load
// different blocks in parallel.
func (c *Scan) decodeAll(slots []slot) error {
	var shares [][]slot
	for rest := slots; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].at-rest[0].at < shareBytes {
			n++
		}
		shares = append(shares, rest[:n])
		rest = rest[n:]
	}
	decoders := make([]decoder, c.takeProcessors(len(shares)))
	defer c.decoding.Add(-int32(len(decoders)))
	var next atomic.Int32
	decoders[0].yield = c.q.Yield
	wait.All(c.Go, len(decoders), func(i int) {
		d := &decoders[i]
		d.scan = c
		for k := int(next.Add(1)) - 1; k < len(shares) && d.err == nil; k = int(next.Add(1)) - 1 {
			d.decode(shares[k], false)
		}
	})
	var err error
	for i := range decoders {
		err = cmp.Or(err, decoders[i].err)
	}
	if err == nil {
		decoders[0].decode(slots, true)
		err = decoders[0].err
	}
	for i := range decoders {
		c.q.BytesRead += decoders[i].read
	}
	return err
}

// addWanted lists the wanted records of a block in the window, except those that the reader has already passed.
func (c *Scan) addWanted(s slot, end uint64) error {
	for records := s.records; len(records) > 0; {
		r, rest, err := message.Split(records)
		if err != nil {
			return err
		}
		if r.Seq() < c.first || r.Seq() > end {
			return fmt.Errorf("seq %d doesn't belong to the block", r.Seq())
		}
		if r.Seq() > c.end && (c.q.Only != nil || c.q.sel.Match(r.Topic())) {
			c.w.add(uint32(r.Seq()-c.first), s.at+len(s.records)-len(records))
		} else if r.Seq() > c.end {
			c.unwanted++
		}
		records = rest
	}
	return nil
}

// cacheable reports whether a block is worth caching. One that compressed poorly isn't: decoding it again costs less
// than allocating memory for it. Nor is any block if Query.Only is set, because the scan then decodes just a part of
// it.
func (c *Scan) cacheable(e extent) bool { return e.Stored <= e.Bytes/4*3 && c.q.Only == nil }

// cached reports whether the scan can take a block from the cache.
func (c *Scan) cached(e extent) bool {
	return c.cacheable(e) && c.Cache.blocks.has(key{e.part.file, e.Off})
}

// storedBuffers holds buffers for the stored bytes of neighbouring blocks.
var storedBuffers = sync.Pool{New: func() any { return new([]byte) }}

// decoder reads and decodes blocks in one goroutine. It doesn't change its scan.
type decoder struct {
	scan  *Scan
	yield func() // may be nil
	read  int64  // bytes
	err   error

	stored *[]byte // the bytes of part.file from offset off on
	part   *part
	off    int64
}

// decode decodes those of the slots that aren't decoded yet. If patient is false, it skips blocks that another reader
// is loading.
func (d *decoder) decode(slots []slot, patient bool) {
	d.stored = storedBuffers.Get().(*[]byte)
	d.part = nil
	defer storedBuffers.Put(d.stored)
	for i := 0; i < len(slots) && d.err == nil; i++ {
		if s := &slots[i]; s.records == nil {
			if d.yield != nil {
				d.yield()
			}
			var err error
			s.records, err = d.records(slots[i:], d.scan.w.buf[s.at:s.at:s.at+s.BufferBytes()], patient)
			d.err = d.scan.reportDamage(s.part.file, err)
		}
	}
}

// records decodes the block slots[0] into buf, except for the records that Query.Only excludes. It returns nil if
// another reader is loading the block and patient is false.
func (d *decoder) records(slots []slot, buf []byte, patient bool) ([]byte, error) {
	c, e := d.scan, slots[0].extent
	decode := func(buf []byte) ([]byte, error) {
		b, err := d.block(slots)
		if err != nil {
			return nil, err
		}
		if c.q.Only != nil {
			return e.part.file.DecompressOnly(buf, *e.Block, b, c.q.Only.Has)
		}
		return e.part.file.Decompress(buf, *e.Block, b)
	}
	if !c.cacheable(e) {
		return decode(buf)
	}
	entry := c.Cache.blocks.find(key{e.part.file, e.Off}, func() ([]byte, int64, error) {
		records, err := decode(nil)
		return records, int64(cap(records)), err
	})
	if !patient && !entry.ready() {
		return nil, nil
	}
	records, err := entry.wait()
	return append(buf, records...), err
}

// block returns the stored bytes of slots[0]. If they aren't buffered yet, it reads them together with the neighbouring
// blocks that follow. The read stops at the first block that is decoded or cached.
func (d *decoder) block(slots []slot) ([]byte, error) {
	e := slots[0].extent
	if e.part != d.part || e.Off < d.off || e.Off >= d.off+int64(len(*d.stored)) {
		parts, size := []format.Part{e.Part()}, int64(e.Stored)
		for _, s := range slots[1:] {
			if s.part != e.part || s.Off != e.Off+size || size+int64(s.Stored) > format.MaxRead ||
				s.records != nil || d.scan.cached(s.extent) {
				break
			}
			parts = append(parts, s.Part())
			size += int64(s.Stored)
		}
		*d.stored = slices.Grow((*d.stored)[:0], int(size))[:size]
		d.part = e.part
		d.off = e.Off
		d.read += size
		if err := e.part.file.ReadParts(e.part.handle, parts, *d.stored); err != nil {
			return nil, err
		}
	}
	return (*d.stored)[e.Off-d.off:][:e.Stored], nil
}
