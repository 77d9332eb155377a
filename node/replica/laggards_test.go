package replica

import (
	"strings"
	"testing"
	"time"

	"chorale/raftfsm"
)

// perSecond is how many entries a busy cluster commits per second. They fill Tuning.SnapshotBytes, and are more than
// the log keeps after a snapshot.
const perSecond, payloadBytes = 2 * minTrailing, 2100

// busyCluster runs a test with a follower that has been down for so long that it needs a snapshot.
func busyCluster(t *testing.T, test func(c *cluster, leader, follower *testNode)) {
	inBubble(t, 3, func(s *Settings) { s.SnapshotBytes, s.SegmentBytes = 1<<20, 256<<10 }, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		follower.stop()
		leader.keepBusy(3)
		test(c, leader, follower)
	})
}

// keepBusy publishes for that many seconds, and returns the most entries that the node's log had.
func (n *testNode) keepBusy(seconds int) (longest uint64) {
	tick := time.NewTicker(time.Second / perSecond)
	defer tick.Stop()
	for range seconds * perSecond {
		<-tick.C
		n.mustPublish("a", strings.Repeat("x", payloadBytes))
		longest = max(longest, n.logLength())
	}
	return longest
}

func (n *testNode) logLength() uint64 {
	first, _ := n.store.FirstIndex()
	last, _ := n.store.LastIndex()
	return last + 1 - first
}

// TestFollowerCatchesUpUnderLoad lets the leader take several snapshots while a follower installs one, and several more
// while the follower receives the entries after it.
func TestFollowerCatchesUpUnderLoad(t *testing.T) {
	busyCluster(t, func(c *cluster, leader, follower *testNode) {
		leader.slowInstall.Store(int64(3 * time.Second))
		follower.slowSync.Store(int64(time.Second * maxAppendEntries / (2 * perSecond))) // twice as fast as the load
		follower.start()
		leader.keepBusy(14)
		n := leader.installs.Load()
		behind := leader.replica.State().End() - follower.replica.State().End()
		if n != 1 || behind > 2*perSecond {
			t.Errorf("the follower was sent %d snapshots, and is %d messages behind", n, behind)
		}
		if n := leader.logLength(); n > 3*perSecond {
			t.Errorf("the leader's log still has %d entries", n)
		}
	})
}

// TestLogIsNotKeptForever checks that a follower that is down keeps nothing, and one that hangs only up to the limits.
func TestLogIsNotKeptForever(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	const usual, perEntry = 2 * perSecond, payloadBytes + raftfsm.EntryPadding
	for _, x := range []struct {
		name string
		free int64 // 0 for a follower that stays down
		most uint64
	}{
		{"down", 0, usual + perSecond},
		{"large disk", 1 << 40, usual + retainedSnapshots<<20/perEntry},
		{"small disk", 16 << 20, usual + 8<<20/perEntry},
	} {
		t.Run(x.name, func(t *testing.T) {
			busyCluster(t, func(c *cluster, leader, follower *testNode) {
				const seconds = 16
				if x.free > 0 {
					leader.free.Store(x.free)
					leader.slowInstall.Store(int64(seconds * time.Second))
					follower.start()
				}
				if n := leader.keepBusy(seconds); n > x.most {
					t.Errorf("the leader's log had %d entries, want at most %d", n, x.most)
				}
				c.pass(seconds * time.Second)
			})
		})
	}
}
