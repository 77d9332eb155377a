package consensus

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestFailoverTakesOneTimeout fails without watchContact. If only one follower can win, it also fails without the
// repeated pre-vote. Time is virtual, and the rounds draw different timers.
func TestFailoverTakesOneTimeout(t *testing.T) {
	timeout := DefaultConfig().HeartbeatTimeout
	limit := timeout + timeout/jitterShare + preVoteRetry(timeout)

	for round := range 40 {
		synctest.Test(t, func(t *testing.T) {
			nodes := startNodes(t, 3)
			leader, followers := nodes[0], nodes[1:]

			if oneLacksAnEntry := round%2 == 0; oneLacksAnEntry {
				leader.network.Disconnect(followers[0].network.LocalAddr())
			}
			leader.publish(1)
			leader.network.DisconnectAll()
			for _, n := range followers {
				n.network.Disconnect(leader.network.LocalAddr())
			}

			time.Sleep(limit)
			if !slices.ContainsFunc(followers, func(n *testNode) bool { return n.CheckLeader() == nil }) {
				t.Errorf("round %d: no new leader after %v", round, limit)
			}
		})
	}
}
