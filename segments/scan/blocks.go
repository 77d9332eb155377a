package scan

import (
	"fmt"
	"slices"

	"chorale/message"
)

// readBlocks adds the wanted records of the blocks to the window. end is the window's last seq. If another reader is
// loading a block, readBlocks leaves it for a second pass. So readers of one range load different blocks in parallel.
func (c *Scan) readBlocks(blocks []extent, end uint64) error {
	c.later = c.later[:0]
	if err := c.readRuns(blocks, end, false); err != nil {
		return err
	}
	return c.readRuns(c.later, end, true)
}

// readRuns splits the blocks into runs and reads each run. A run is a series of blocks that are adjacent in one file.
func (c *Scan) readRuns(blocks []extent, end uint64, wait bool) error {
	for len(blocks) > 0 {
		n := 1
		for n < len(blocks) && blocks[n].part == blocks[0].part && blocks[n].block == blocks[n-1].block+1 {
			n++
		}
		if err := c.readRun(blocks[:n], end, wait); err != nil {
			return err
		}
		blocks = blocks[n:]
	}
	return nil
}

// readRun adds the wanted records of a run to the window. If wait is false, it skips blocks that another reader is loading,
// and adds those blocks to c.later.
func (c *Scan) readRun(run []extent, end uint64, wait bool) error {
	p := &c.parts[run[0].part]
	stored := storedRun{scan: c, part: p}
	for i, e := range run {
		c.q.yield()
		records, ok, err := c.records(&stored, run[i:], wait)
		if err != nil {
			return err
		}
		if !ok {
			c.later = append(c.later, e)
		} else if err := c.addWanted(records, end); err != nil {
			return c.reportDamage(p.file, p.file.Damage(p.index.Blocks[e.block].Off, err))
		}
	}
	return nil
}

// records returns the decoded records of the block run[0], except those that Query.Only excludes. ok is false if another
// reader is loading that block and wait is false. The result is valid until the next call.
func (c *Scan) records(stored *storedRun, run []extent, wait bool) (records []byte, ok bool, err error) {
	p, block := stored.part, run[0].block
	x := p.index.Blocks[block]
	decode := func(buf []byte) ([]byte, error) {
		b, err := stored.block(run)
		if err != nil {
			return nil, err
		}
		if c.q.Only != nil {
			return p.file.DecompressOnly(buf, x, b, c.q.Only.Has)
		}
		return p.file.Decompress(buf, x, b)
	}
	// Don't cache a block that compressed poorly: decoding it again costs less than allocating memory for it. Don't cache it
	// if Query.Only is set either, because the result is then just a part of the block.
	if x.Stored > x.Bytes/4*3 || c.q.Only != nil {
		c.w.block, err = decode(c.w.block)
		return c.w.block, true, c.reportDamage(p.file, err)
	}
	load := func() ([]byte, int64, error) {
		records, err := decode(nil)
		return records, int64(cap(records)), err
	}
	ok = true
	if wait {
		records, err = c.Cache.blocks.get(key{p.file, block}, load)
	} else {
		records, ok, err = c.Cache.blocks.try(key{p.file, block}, load)
	}
	return records, ok, c.reportDamage(p.file, err)
}

// addWanted adds the wanted records of a block to the window, except those that the reader has already passed.
func (c *Scan) addWanted(records []byte, end uint64) error {
	for len(records) > 0 {
		r, rest, err := message.Split(records)
		if err != nil {
			return err
		}
		if r.Seq() < c.first || r.Seq() > end {
			return fmt.Errorf("seq %d doesn't belong to the block", r.Seq())
		}
		if r.Seq() > c.end && (c.q.Only != nil || c.q.sel.Match(r.Topic())) {
			c.w.add(uint32(r.Seq()-c.first), records[:len(records)-len(rest)])
		}
		records = rest
	}
	return nil
}

// cached reports whether the scan can take a block from the cache.
func (c *Scan) cached(p *part, block uint32) bool {
	return c.q.Only == nil && c.Cache.blocks.has(key{p.file, block})
}

// storedRun reads adjacent blocks from a file and buffers their undecoded bytes.
type storedRun struct {
	scan     *Scan
	part     *part
	from, to uint32 // the blocks [from, to) are in scan.w.stored
}

// block returns the stored bytes of run[0]. If they aren't buffered yet, it reads them together with the following blocks of
// the run. The read stops at the first cached block, or at maxRun bytes.
func (s *storedRun) block(run []extent) ([]byte, error) {
	blocks, c := s.part.index.Blocks, s.scan
	i := run[0].block
	if i < s.from || i >= s.to {
		n, size := 1, int(blocks[i].Stored)
		for n < len(run) && size+int(blocks[run[n].block].Stored) <= maxRun && !c.cached(s.part, run[n].block) {
			size += int(blocks[run[n].block].Stored)
			n++
		}
		if err := c.openHandle(s.part); err != nil {
			return nil, err
		}
		c.w.stored = slices.Grow(c.w.stored[:0], size)[:size]
		s.from, s.to = i, i+uint32(n)
		c.q.BytesRead += int64(size)
		if err := s.part.file.ReadBlocks(s.part.handle, blocks[s.from:s.to], c.w.stored); err != nil {
			return nil, err
		}
	}
	at := blocks[i].Off - blocks[s.from].Off
	return c.w.stored[at : at+int64(blocks[i].Stored)], nil
}
