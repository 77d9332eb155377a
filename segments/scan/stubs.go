package scan

import (
	"slices"

	"chorale/internal/message"
)

// This file spares a large reader the decompression of its blocks. If the reader wants all messages of a block, the
// window gets their stubs, and keeps the compressed bodies beside them. Package packed later passes these on to the
// client. Any other block is decoded as usual, so a window can have both stubs and records.
//
// The blocks of a window overlap. So such a window is emitted at once, and the client must hold all of it.

// mostStubbedBytes limits the decoded size of a window with stubs. It is twice a slice of a row group.
const mostStubbedBytes = 8 << 20

// stubbed has the blocks for which a window has stubs.
type stubbed struct {
	blocks message.Blocks
	bodies []byte // of all blocks; its capacity is enough for those that may follow
	spared int64  // how much smaller the stubs are than their records
}

// mayStub reports whether a block lies within the window that is being loaded, and has compressed well. Otherwise
// decoding it costs little more than copying, and the records take few more bytes.
func (c *Scan) mayStub(e extent) bool {
	last := c.first + uint64(e.Last)
	isAfterEnd := c.end < c.q.End && c.q.End < last
	return c.start() <= e.First && e.Last <= c.loading.end && !isAfterEnd && e.Stored <= e.Bytes/4*3 && !c.picks(e)
}

// offerStubs lets the new window have stubs, if that is worth a large response, and the reader has room for one.
func (c *Scan) offerStubs() {
	wantsFew := c.q.Only != nil || c.q.thinning > 1
	if c.q.TakesBlocks == nil || wantsFew || c.loading.decoded > mostStubbedBytes {
		return
	}

	var blocks int
	var stored, decoded int64
	for _, e := range c.loading.blocks {
		if c.mayStub(e) {
			blocks++
			stored += int64(e.Stored)
			decoded += int64(e.Bytes)
		}
	}

	isLarge := decoded > int64(c.Direct) && decoded >= c.loading.decoded/2
	if isLarge && c.q.TakesBlocks(stored+c.loading.decoded-decoded) {
		c.w.stubbed = &stubbed{bodies: make([]byte, 0, stored)}
		c.w.stubbed.blocks.List = make([]message.Block, 0, blocks)
	}
}

// stub adds the stubs of the block pieces[0] to the window. It returns false if the block must be decoded instead.
func (d *decoder) stub(pieces []piece) (bool, error) {
	c, e := d.scan, pieces[0].extent
	if c.w.stubbed == nil || !c.mayStub(e) || int(e.Count)*message.StubBytes > maxChunkBytes {
		return false, nil
	}
	stored, err := d.block(pieces)
	if err != nil || len(stored) == 0 { // a download leaves out what is in the cache
		return false, err
	}

	d.chunk = c.w.ensureCapacity(d.chunk, int(e.Count)*message.StubBytes)
	stubs, block, err := e.part.file.AppendStubs(d.chunk.records[len(d.chunk.records):], *e.Block, stored)
	if err != nil {
		return false, err
	}
	return c.addStubs(e, d.chunk, stubs, block), nil
}

// addStubs is like addWanted, but adds either all messages of the block or none.
func (c *Scan) addStubs(e extent, k *chunk, stubs []byte, block message.Block) bool {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()

	for at := 0; at < len(stubs); at += message.StubBytes {
		r := message.Record(stubs[at:])
		seq := r.Seq() - c.first
		if seq < uint64(e.First) || seq > uint64(e.Last) || !e.supplies(r.Topic()) || !c.q.sel.Match(r.Topic()) {
			return false
		}
	}

	s := c.w.stubbed
	for at := 0; at < len(stubs); at += message.StubBytes {
		r := message.Record(stubs[at : at+message.StubBytes])
		r.SetBlock(len(s.blocks.List))
		c.w.add(k, uint32(r.Seq()-c.first), r)
	}

	from := len(s.bodies)
	s.bodies = append(s.bodies, block.Bodies...)
	block.Bodies = s.bodies[from:]
	s.blocks.List = append(s.blocks.List, block)
	s.spared += int64(e.Bytes) - int64(len(stubs))
	return true
}

// fullBytes returns the size that the window's records would have without stubs.
func (w *window) fullBytes() int64 {
	if w.stubbed == nil {
		return w.bytes
	}
	return w.bytes + w.stubbed.spared
}

// admitStubs makes an output take the whole window and nothing after it, if the window has stubs.
func (w *window) admitStubs(out *Output) {
	if w.stubbed == nil || len(w.stubbed.blocks.List) == 0 {
		return
	}
	out.Bytes = slices.Grow(out.Bytes, int(w.bytes))
	out.Limit = len(out.Bytes) + int(w.bytes)
	out.Blocks, out.Full = &w.stubbed.blocks, true
}
