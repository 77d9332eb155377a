package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestReplayWithoutLeader starts a node that has three entries, and knows that two of them are committed.
func TestReplayWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNodes(t, 1, func(o *Options) { o.CommitIndex = 2 })[0]
		n.must(n.options.Logs.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 1}}))
		n.start()

		time.Sleep(2 * replayAfter)
		if got := n.state.index.Load(); got != 2 {
			t.Errorf("the node has applied entry %d, want 2", got)
		}
	})
}

// TestAppliedAll checks the two stages at which Raft's applied index already includes an entry.
func TestAppliedAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3)
		leader, follower := nodes[0], nodes[1]
		check := func(when string, want bool) {
			if got := follower.AppliedAll(); got != want {
				t.Errorf("%s: got %v, want %v", when, got, want)
			}
		}
		publish := func() {
			leader.publish(1)
			time.Sleep(time.Second)
		}

		follower.Pause(func() {
			publish()
			publish()
			check("while an entry is queued", false)
		})
		synctest.Wait()

		follower.slowDown(2 * time.Second)
		publish()
		check("while an entry is being applied", false)

		time.Sleep(2 * time.Second)
		check("in the end", true)
	})
}

// TestApplyQueueIsBounded checks that a follower leaves committed entries in its log while its state machine is busy.
func TestApplyQueueIsBounded(t *testing.T) {
	const fit, size = 4, 1000
	synctest.Test(t, func(t *testing.T) {
		nodes := startNodes(t, 3, func(o *Options) { o.UnappliedBytes = fit * size })
		leader, follower := nodes[0], nodes[1]
		leader.publish(size)
		time.Sleep(time.Second)

		follower.Pause(func() {
			for range 3 * fit {
				leader.publish(size)
				synctest.Wait()
			}
			if queued := follower.Progress().Applied - follower.state.index.Load(); queued > fit {
				t.Errorf("%d entries wait in memory, but only %d fit", queued, fit)
			}
		})

		time.Sleep(5 * time.Second)
		if got, want := follower.state.index.Load(), leader.state.index.Load(); got != want {
			t.Errorf("the follower has applied entry %d, want %d", got, want)
		}
	})
}
