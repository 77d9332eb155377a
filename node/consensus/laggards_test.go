package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestFollowerNeedsOnlyOneSnapshot lets the leader take its next snapshot while a follower still installs the previous
// one. The leader must keep the entries between the two until the follower has them, and no longer.
func TestFollowerNeedsOnlyOneSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3)
		leader, follower := nodes[0], nodes[1]
		publishAndTruncate := func() {
			for range 5 {
				leader.publish(1)
			}
			synctest.Wait()
			leader.must(leader.Snapshot(1))
		}

		leader.network.Disconnect(follower.address)
		time.Sleep(time.Second)
		publishAndTruncate()

		follower.slowDown(3 * time.Second)
		leader.network.Connect(follower.address, follower.network)
		time.Sleep(2 * time.Second)
		publishAndTruncate()
		follower.slowDown(0)

		time.Sleep(10 * time.Second)
		last := leader.Progress().Last
		if restores, index := follower.state.restores.Load(), follower.CommitIndex(); restores != 1 || index != last {
			t.Errorf("the follower has reached entry %d with %d snapshots, want entry %d with 1", index, restores, last)
		}
		if first, _ := leader.logs.FirstIndex(); first != last {
			t.Errorf("the leader's log starts at entry %d, want %d", first, last)
		}
	})
}
