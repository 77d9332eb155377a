package replica

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/membership/voters"
	"chorale/raftfsm"
)

// mute makes the node unreachable for everything but Raft.
func (n *testNode) mute() { n.reachable.Store(nil) }

// TestEditsWaitForAMajority checks that the manifest names a file only when a majority of the voters has it.
func TestEditsWaitForAMajority(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		leader := c.leader()
		for _, n := range c.nodes {
			if n != leader {
				n.mute()
			}
		}
		c.traffic(leader, 3)
		pass(time.Minute)
		for _, n := range c.nodes {
			if files := n.replica.Catalog().Files(); len(files) > 0 {
				t.Fatalf("%s has %d files in its manifest that only the leader has", n.id, len(files))
			}
		}
		if built := len(leader.replica.history.Proposals()); built < 3 {
			t.Fatalf("the leader has built %d segments", built)
		}
		c.sameEverywhere()

		other := c.follower()
		other.reachable.Store(other.replica)
		c.until("the segments are in the manifest", func() bool { return len(leader.replica.history.Proposals()) == 0 })

		// The same with a job: its layer is named when two have built it.
		c.until("they are compacted", func() bool { return leader.tiers()[1] > 0 })
		other.mute()
		before := leader.tiers()[1]
		c.until("another job runs", func() bool {
			c.traffic(leader, 1)
			if job, _ := leader.replica.fsm.Job(); job.Index != 0 {
				return true
			}
			other.reachable.Store(other.replica)
			pass(time.Second)
			other.mute()
			return false
		})
		before = max(before, leader.tiers()[1])
		pass(time.Minute)
		if now := leader.tiers()[1]; now != before {
			t.Fatalf("got %d ranges at level 1, want %d as before the other nodes fell silent", now, before)
		}
		for _, n := range c.nodes {
			n.reachable.Store(n.replica)
		}
		c.settled()
		c.sameEverywhere()
	})
}

// TestPublishersWaitForFiles checks that the leader's memtables are bounded: publishers wait, and hear why.
func TestPublishersWaitForFiles(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		leader := c.leader()
		for _, n := range c.nodes {
			if n != leader {
				n.mute()
			}
		}
		var err error
		for i := 0; err == nil; i++ {
			if i > 100*maxMemtables {
				t.Fatal("the leader's memory isn't bounded")
			}
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			answers := make(chan error, 1)
			leader.replica.Submit(ctx, Root, batchOf(message.ProducerID{}, 0, "a", strings.Repeat("x", 100)),
				func(_ []raftfsm.Outcome, err error) { answers <- err })
			err = <-answers
			cancel()
			synctest.Wait() // until what was cut is built
		}
		if !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "memory is full") {
			t.Errorf("a publisher got %v", err)
		}
		if got := leader.replica.history.Memtables(); got != maxMemtables+1 {
			t.Errorf("%d memtables, want one more than %d", got, maxMemtables)
		}
		for _, n := range c.nodes {
			n.reachable.Store(n.replica)
		}
		leader.mustPublish("a", "at last")
		c.sameEverywhere()
	})
}

// TestRemovalWaitsForFiles checks that a node that may have the last copy of a file is not removed.
func TestRemovalWaitsForFiles(t *testing.T) {
	inBubble(t, 3, withSmallTip, func(c *cluster) {
		c.introduceAll()
		leader := c.leader()
		c.traffic(leader, 20)
		c.until("files are in the manifest", func() bool { return len(leader.replica.Catalog().Files()) > 2 })
		c.until("they are everywhere", func() bool {
			for _, n := range c.nodes {
				if n.replica.history.Undurable() > 0 {
					return false
				}
			}
			return true
		})
		var others []*testNode
		for _, n := range c.nodes {
			if n != leader {
				others = append(others, n)
			}
		}
		// Both lose the same file. No node gives it away, or the first one could fetch it before the second one has lost it.
		lost := leader.replica.Catalog().Files()[0]
		for _, n := range c.nodes {
			n.stingy.Store(true)
		}
		for _, n := range others {
			if err := n.files.Mount().Remove(Dir + "/" + lost.Name()); err != nil {
				t.Fatal(err)
			}
		}
		err := leader.replica.Voters().Remove(context.Background(), leader.id)
		var refused *voters.Refusal
		if !errors.As(err, &refused) || refused.Reason != voters.ReasonFiles {
			t.Fatalf("removing the node with the last copy: got %v", err)
		}
		leader.stingy.Store(false)
		gone := others[0]
		if err := leader.replica.Voters().Remove(context.Background(), gone.id); err != nil {
			t.Fatalf("removing it after the others have fetched the file: got %v", err)
		}
		<-gone.ended
		gone.isolate()
		gone.replica = nil
		c.untilIs(gone.id, "none")
	})
}

// TestStoppedNodeWithLastCopy deletes a file on the running nodes. They haven't noticed that when the removal begins.
func TestStoppedNodeWithLastCopy(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		leader, stopped := c.leader(), c.follower()
		c.traffic(leader, 1)
		c.settled()
		stopped.stop()
		ctx, vs := context.Background(), leader.replica.Voters()
		lost := leader.replica.Catalog().Files()[0]
		if err := vs.MayRemove(ctx, stopped.id); err != nil {
			t.Fatalf("while the others have the file: %v", err)
		}
		for _, n := range []*testNode{leader, c.follower()} {
			if err := n.files.Mount().Remove(Dir + "/" + lost.Name()); err != nil {
				t.Fatal(err)
			}
		}
		refusal(t, vs.Remove(ctx, stopped.id), voters.ReasonLastCopy)
		if err := vs.ForceRemove(ctx, stopped.id); err != nil {
			t.Error(err)
		}
	})
}

// TestDeviantLeader checks that a leader whose segments differ from those of its followers hands over, so that
// publishers needn't wait for files.
func TestDeviantLeader(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		deviant := c.leader()
		c.traffic(deviant, 2)
		deviant.deviant.Store(true)
		c.traffic(deviant, 1)
		c.until("another node leads", func() bool { return c.leader() != deviant })
		next := c.leader()
		c.traffic(next, 2*maxMemtables)
		c.sameEverywhere()
		if c.leader() != next {
			t.Error("the healthy leader has handed over")
		}
	})
}
