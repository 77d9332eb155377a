package replica

import (
	"strings"
	"testing"
	"time"

	"chorale/node/status"
)

// TestUnappliedEntriesAreBounded checks that a node that applies slowly leaves the rest of its log on disk.
func TestUnappliedEntriesAreBounded(t *testing.T) {
	const fit, size = 4, 10 << 10
	inBubble(t, 3, func(s *Settings) { s.HeapBytes = logShare * fit * size }, func(c *cluster) {
		leader, slow := c.leader(), c.follower().replica.Raft()
		c.untilWell()
		before := slow.Progress().Applied
		slow.Pause(func() {
			for range 5 * fit {
				leader.mustPublish("a", strings.Repeat("x", size))
			}
			pass(100 * time.Millisecond)
			if queued := slow.Progress().Applied - before; queued > 3*fit { // some are small entries of the leader
				c.t.Errorf("%d entries wait in memory, but only %d fit", queued, fit)
			}
		})
		c.sameEverywhere()
	})
}

// TestScarceMemory checks that a leader keeps fewer memtables if it has little memory, and warns if those don't fit.
func TestScarceMemory(t *testing.T) {
	inBubble(t, 3, func(s *Settings) { s.HeapBytes = memtableShare * s.SegmentBytes }, func(c *cluster) {
		leader := c.leader()
		leader.reports(status.KindLowMemory, "segment-size")
		a, b := c.followers()
		a.mute()
		b.mute()
		defer leader.keepPublishing()()
		leader.reports(status.KindWriteStallFiles, "doesn't answer")
		if n := leader.replica.history.Memtables(); n != minMemtables+1 {
			c.t.Errorf("%d memtables, want one more than %d", n, minMemtables)
		}
	})
}
