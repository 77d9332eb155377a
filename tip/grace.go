package tip

import "sync/atomic"

// grace implements grace periods, as in RCU. It tells the writer, without blocking, when no reader can see evicted
// memory any more. Each active reader is counted in one of two counters, called sides.
//
// Evicted memory can be reused when each side has been empty at least once since the eviction. New readers always enter
// on the current side. So after the writer switches sides, the old side eventually becomes empty.
//
// One empty side isn't enough. A reader can load side 0, stall while the writer switches to side 1, and only then count
// itself on side 0. So a reader of the evicted memory can be on either side.
type grace struct {
	side    atomic.Uint32
	readers [2]struct {
		n atomic.Int64
		_ [56]byte // so that the counters are on different cache lines
	}
}

// enter begins a read, and g.leave(side) ends it. In between, the writer doesn't reuse memory that
// the reader can reach.
func (g *grace) enter() uint32 {
	side := g.side.Load()
	g.readers[side].n.Add(1)
	return side
}

func (g *grace) leave(side uint32) { g.readers[side].n.Add(-1) }

// next switches to the other side if that side has no readers. Only the writer may call it.
func (g *grace) next() bool {
	old := g.side.Load()
	if g.readers[1-old].n.Load() != 0 {
		return false
	}
	g.side.Store(1 - old)
	return true
}

// garbage is evicted memory that readers may still see.
type garbage struct {
	chunks []*chunk
	blocks *block
}
