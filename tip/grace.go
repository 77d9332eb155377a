package tip

import "sync/atomic"

// grace implements grace periods, as in RCU: the writer learns when no reader can see evicted memory any
// more, and never waits. Active readers are counted in one of two counters, called sides.
//
// A reader enters on the current side and leaves it later. Evicted memory can be used again when each side
// has been empty once since the eviction. Switching sides makes sure that the old one drains.
type grace struct {
	side    atomic.Uint32
	readers [2]struct {
		n atomic.Int64
		_ [56]byte // so that the counters are on different cache lines
	}
}

// enter begins a read and returns the side to pass to leave. Until leave, no memory that the reader finds is reused.
func (g *grace) enter() uint32 {
	side := g.side.Load()
	g.readers[side].n.Add(1)
	return side
}

func (g *grace) leave(side uint32) { g.readers[side].n.Add(-1) }

// next switches sides if the other one is empty. Only the writer may call it.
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
