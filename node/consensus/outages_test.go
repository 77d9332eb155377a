package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestEntriesFollowSoonAfterOutage uses outages of several lengths, so that they can't all end just when Raft's pause
// of 10 s does.
func TestEntriesFollowSoonAfterOutage(t *testing.T) {
	for _, outage := range []time.Duration{24 * time.Second, 27 * time.Second, 30 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			nodes := startNodes(t, 3)
			leader, follower := nodes[0], nodes[1]
			leader.network.Disconnect(follower.address)
			leader.publish(1)
			time.Sleep(outage)

			leader.network.Connect(follower.address, follower.network)
			time.Sleep(2 * DefaultConfig().HeartbeatTimeout)
			if got, want := follower.CommitIndex(), leader.CommitIndex(); got != want {
				t.Errorf("after an outage of %v: the follower has entry %d, want %d", outage, got, want)
			}
		})
	}
}
