package scan

import (
	"slices"

	"chorale/message"
)

// readBlocks copies the records of blocks into the window, from at on.
func (c *Scan) readBlocks(blocks []extent, at int) error {
	c.later = c.later[:0]
	at, err := c.readRuns(blocks, at, false)
	if err == nil {
		_, err = c.readRuns(c.later, at, true)
	}
	return err
}

// readRuns reads neighbouring blocks together. Unless wait is set, it skips blocks that another reader is loading, and adds
// them to c.later.
func (c *Scan) readRuns(blocks []extent, at int, wait bool) (int, error) {
	for len(blocks) > 0 {
		n := 1
		for n < len(blocks) && blocks[n].part == blocks[0].part && blocks[n].block == blocks[n-1].block+1 {
			n++
		}
		var err error
		if at, err = c.readRun(blocks[:n], at, wait); err != nil {
			return at, err
		}
		blocks = blocks[n:]
	}
	return at, nil
}

// readRun copies the wanted records of neighbouring blocks from the cache into the window. Unless wait is set, it skips blocks
// that another reader is loading. So readers of the same range load different blocks at the same time.
func (c *Scan) readRun(run []extent, at int, wait bool) (int, error) {
	p := &c.parts[run[0].part]
	stored := storedRun{scan: c, part: p}
	for i, e := range run {
		records, ok, err := c.records(&stored, run[i:], wait)
		if err != nil {
			return at, err
		}
		if !ok {
			c.later = append(c.later, e)
			continue
		}
		from := at
		if at, err = c.copyWanted(records, at); err != nil {
			return at, c.reportDamage(p.file, p.file.Damage(p.index.Blocks[e.block].Off, err))
		}
		if from < at {
			c.w.pieces = append(c.w.pieces, piece{from: from, to: at, part: e.part})
		}
	}
	return at, nil
}

// records returns the records of the first block of run. If another reader is loading the block, records waits for it, or
// returns false if wait isn't set. The result is valid until the next call.
func (c *Scan) records(stored *storedRun, run []extent, wait bool) (records []byte, ok bool, err error) {
	p, block := stored.part, run[0].block
	x := p.index.Blocks[block]
	decode := func(buf []byte) ([]byte, error) {
		b, err := stored.block(run)
		if err != nil {
			return nil, err
		}
		return p.file.Decompress(buf, x, b)
	}
	// A block that is hardly compressed isn't cached: decoding it again costs less than allocating memory for it.
	if x.Stored > x.Bytes/4*3 {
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

// copyWanted copies wanted records into the window.
func (c *Scan) copyWanted(records []byte, at int) (int, error) {
	if c.q.sel.All() {
		return at + copy(c.w.buf[at:], records), nil
	}
	for len(records) > 0 {
		r, rest, err := message.Split(records)
		if err != nil {
			return at, err
		}
		if c.q.sel.Match(r.Topic()) {
			at += copy(c.w.buf[at:], records[:len(records)-len(rest)])
		}
		records = rest
	}
	return at, nil
}

// storedRun has the stored bytes of neighbouring blocks.
type storedRun struct {
	scan     *Scan
	part     *part
	from, to uint32 // blocks
}

// block returns the stored bytes of the first block of run. If it must read them, it also reads the next blocks, up to
// one that is in the cache.
func (s *storedRun) block(run []extent) ([]byte, error) {
	blocks, c := s.part.index.Blocks, s.scan
	i := run[0].block
	if i < s.from || i >= s.to {
		n, size := 1, int(blocks[i].Stored)
		for n < len(run) && size+int(blocks[run[n].block].Stored) <= maxRun && !c.Cache.blocks.has(key{s.part.file, run[n].block}) {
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
