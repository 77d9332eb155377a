package scan

import (
	"math/bits"
	"slices"

	"chorale/segments/format"
)

// A store has its scattered topics in two orders: in row groups, and in the projection (format/projection.go). This
// file chooses between them, for each file of a scan.
//
// The projection saves reads, but each of its blocks spans a long part of the range, so the scan must hold far more at
// once. A scan therefore takes the projection if the saved reads cost more than the bytes that it decodes there.
//
// For example, take a run of 320 row groups with 100,000 accounts, which have 54 kB each.
//
//   - One account saves about 200 reads, which are worth 13 MB. It takes the projection.
//   - So do 1,000 accounts from all over the tree, since each of them saves nearly as much.
//   - 1,000 neighbouring accounts save only 319 reads, but have 54 MB. They take the row groups.
//   - An account that starts in the last row group saves nothing.
//   - Every tenth account has 540 MB, and the projection would need a block of each of them in memory.

// Order says which copy of a scattered topic the scans read.
type Order int

// Only tests force an order.
const (
	Cheaper Order = iota
	RowGroups
	Projection
)

const (
	// readCostBytes is how many bytes of records cost about as much as one more read. A common cloud volume allows 3,000
	// reads and 125 MiB per second. This is only an estimate of the reader: tuning it changes no file.
	readCostBytes = 64 << 10
	// The messages that a scan reads with the projection must fit into 1/projectionShare of the Budget. If their topics
	// are too small for slices, they are all one window.
	projectionShare = 2
	// These serve to estimate that size where the topic index doesn't tell it. A block that quiet topics share decodes to
	// about sharedBlockBytes, and a whole file to about expansion times its size.
	sharedBlockBytes = 4 << 10
	expansion        = 4
	// A scan of the projection needs one slice of each topic at a time, which has at least about this size.
	sliceBytes, sliceMessages = 12 << 10, 6
)

// projectedRead describes how a scan reads a file with its projection.
type projectedRead struct {
	blocks blockSet // of the projection, and those of the row groups for the wanted topics that it lacks
	topics []uint32 // the IDs of the wanted topics that it has; sorted once the order is chosen
	bytes  int64    // that these topics would decode
}

// mayProject reports whether the projection is an option, given the topics that the scan has found so far.
func (c *Scan) mayProject() bool {
	if c.q.Only != nil { // one message per topic is one block in either order
		return false
	}

	return c.Order == Projection || (c.Order == Cheaper && c.wantedBytes <= c.Budget.limit/projectionShare)
}

// planProjected notes what a wanted topic would cost if its file were read with the projection. The caller adds
// its blocks.
func (c *Scan) planProjected(p *part, t format.TopicVolume, projected bool) {
	c.wantedBytes += int64(portion(t.Bytes, t.First, t.Last, c.end+1, c.last).Estimate)
	if projected && p.projected != nil && c.mayProject() {
		// A read of a part of the range also decodes the rest of the blocks in which it begins and ends.
		wanted := portion(t.Bytes, t.First, t.Last, c.end+1, c.likelyLast()).Estimate
		p.projected.bytes += int64(min(wanted+format.BlockBytes, t.Bytes))
		c.sliceBytes += int64(min(t.Bytes, max(sliceBytes, sliceMessages*t.Bytes/t.Messages)))
		p.projected.topics = append(p.projected.topics, t.ID)
	}
}

// chooseOrders decides the order of each file, when all have been searched. Afterwards, part.wanted has the blocks of
// that order, and part.projected is nil unless the projection is read.
func (c *Scan) chooseOrders() {
	blocks := 0
	for _, p := range c.parts {
		if p.wanted == nil {
			c.wantedBytes += expansion * p.file.Size
		} else if p.projected != nil {
			blocks += p.projected.blocks.len()
		}
	}
	c.wantedBytes = max(c.wantedBytes, int64(blocks)*sharedBlockBytes)

	for _, p := range c.parts {
		if p.projected != nil && c.mayProject() && c.prefersProjection(p) {
			p.wanted = p.projected.blocks
			slices.Sort(p.projected.topics)
		} else {
			p.projected = nil
		}
	}
}

func (c *Scan) prefersProjection(p *part) bool {
	savedReads := c.reads(p, p.wanted) - c.reads(p, p.projected.blocks)
	passes := 1 + c.sliceBytes/max(c.windowLimit(), 1) // a slow reader may lack the memory for a slice
	return c.Order == Projection || int64(savedReads)*readCostBytes > passes*p.projected.bytes
}

// reads estimates how many reads some blocks take, for the seqs that the reader needs.
func (c *Scan) reads(p *part, blocks blockSet) (n int) {
	for number, set := range blocks {
		if set == nil {
			continue
		}
		page, base := p.dir.BlockPages[number], p.file.Meta.First
		needed := portion(set.pieces(), base+uint64(page.First), base+uint64(page.Last), c.end+1, c.likelyLast())

		// A page can have several row groups, of which the reader needs some. But a piece of the projection spans them all.
		if inRowGroups := number < p.dir.RowGroupPages(); inRowGroups {
			n += int(needed.Estimate)
		} else {
			n += int(needed.High)
		}
	}
	return n
}

// pieces counts the runs of neighbouring blocks. One begins at each block whose predecessor isn't in the set.
func (s pageSet) pieces() (n uint64) {
	var before uint16
	for _, leaf := range s {
		predecessors := leaf<<1 | before>>(format.LeafBlocks-1)
		n += uint64(bits.OnesCount16(leaf &^ predecessors))
		before = leaf
	}
	return n
}

// likelyLast returns the last seq of the range that the reader will probably need.
func (c *Scan) likelyLast() uint64 {
	if c.end < c.q.End {
		return min(c.q.End, c.last)
	}
	return c.last
}

// supplies reports whether the scan takes a topic's records from this block. It may read both orders of a file, since
// the projection lacks some topics. Their blocks also have records of projected neighbours, which must not come twice.
func (e extent) supplies(id uint32) bool {
	if e.part.projected == nil {
		return true
	}
	_, fromProjection := slices.BinarySearch(e.part.projected.topics, id)
	return fromProjection == e.Projected
}
