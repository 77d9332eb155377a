package replica

import (
	"testing"
	"time"
)

// TestLeaderWithSlowDiskHandsOver makes the disk of whichever node leads slow. The leadership must move, but not go
// round and round.
func TestLeaderWithSlowDiskHandsOver(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		c.untilWell()
		first := c.leader()
		first.recentSync.Store(int64(time.Second))
		pass(2 * time.Second)
		second := c.leader()
		if second == first {
			c.t.Fatal("the leader has stayed")
		}

		first.recentSync.Store(0)
		second.recentSync.Store(int64(time.Second))
		pass(9 * time.Minute)
		if c.leader() != second {
			c.t.Fatal("the leadership has moved again within ten minutes")
		}

		pass(2 * time.Minute)
		if c.leader() == second {
			c.t.Error("the second leader never hands over")
		}
	})
}
