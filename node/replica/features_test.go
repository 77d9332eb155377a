package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"chorale/membership/voters"
	"chorale/raftfsm"
)

// knowing returns the settings of a version that knows a feature level.
func knowing(l raftfsm.FeatureLevel) func(*Settings) {
	return func(s *Settings) {
		withIncarnations(s)
		s.Features = l
	}
}

// upgrade restarts a node as another version.
func (n *testNode) upgrade(l raftfsm.FeatureLevel) {
	n.stop()
	n.settings.Features = l
	n.start()
}

// waitReason returns why the leader doesn't raise the feature level.
func (c *cluster) waitReason() string { return c.leader().replica.Status().FeaturesWaitReason }

// TestFeatureLevel checks that the level rises when all members know the next one, and not while one is away.
func TestFeatureLevel(t *testing.T) {
	inBubble(t, 3, knowing(1), func(c *cluster) {
		all := c.nodes
		for _, n := range all[:2] {
			n.upgrade(3)
			c.leader()
		}
		c.until("the old node holds it", func() bool {
			return c.leader() == all[2] ||
				c.waitReason() == "level 3 waits: node n3 runs version , which supports levels up to 1"
		})
		all[2].stop()
		pass(5 * time.Second)
		if got := c.waitReason(); got != "level 3 waits: node n3 doesn't answer" ||
			c.leader().replica.State().View().Features != 1 {
			t.Errorf("while a member is away: got level %d, %q", c.leader().replica.State().View().Features, got)
		}
		all[2].settings.Features = 2
		all[2].start()
		for _, n := range all {
			c.until("all know level 2", func() bool { return n.replica.State().View().Features == 2 })
		}
		all[2].upgrade(3)
		c.until("level 3 is in use", func() bool {
			return c.leader().replica.State().View().Features == 3 && c.waitReason() == ""
		})
	})
}

// TestFeatureLevelOfReplica checks that a non-voter holds the level back, and that a version that doesn't know
// the level in use can't join.
func TestFeatureLevelOfReplica(t *testing.T) {
	inBubble(t, 1, knowing(2), func(c *cluster) {
		c.until("level 2 is in use", func() bool { return c.leader().replica.State().View().Features == 2 })
		c.introduceAll()
		replica := c.add("n2", 2)
		q := replica.request()
		q.Voter = false
		q.Features = 1
		refusal(t, c.join(q), voters.ReasonFeatures)
		q.Features = 2
		if err := c.join(q); err != nil {
			t.Fatal(err)
		}
		c.untilIs("n2", "Nonvoter")
		c.nodes[0].upgrade(3)
		replica.stop()
		pass(10 * time.Second)
		if got := c.leader().replica.State().View().Features; got != 2 {
			t.Errorf("while the non-voter is away: got level %d", got)
		}
		replica.settings.Features = 3
		replica.start()
		c.until("it is raised", func() bool { return c.leader().replica.State().View().Features == 3 })
	})
}

// TestFeatureLevelAfterRemoval checks that a removed node is told about its removal, even if the level has risen since.
// An upgrade wouldn't help it.
func TestFeatureLevelAfterRemoval(t *testing.T) {
	inBubble(t, 3, knowing(2), func(c *cluster) {
		c.until("level 2 is in use", func() bool { return c.leader().replica.State().View().Features == 2 })
		q := c.follower().request()
		q.Features, q.HasData = 1, true
		if err := c.leader().replica.Voters().Remove(context.Background(), q.ID); err != nil {
			t.Fatal(err)
		}
		refusal(t, c.join(q), voters.ReasonRemoved)
	})
}

// TestFeatureLevelStops checks that a node stops at a level that it doesn't know, from the log or a snapshot, and
// continues after an upgrade.
func TestFeatureLevelStops(t *testing.T) {
	inBubble(t, 3, knowing(1), func(c *cluster) {
		for _, n := range c.nodes[:2] {
			n.upgrade(2)
			c.leader()
		}
		n3 := c.nodes[2]
		c.until("a new version leads", func() bool {
			if c.leader() == n3 {
				n3.stop()
				c.leader()
				n3.start()
			}
			return c.leader() != n3
		})
		// As if it had been put back to the old version just after it had answered.
		if _, err := c.leader().replica.raft.Commit(context.Background(),
			raftfsm.Encode(raftfsm.RaiseFeatures{Level: 2})); err != nil {
			t.Fatal(err)
		}
		stops := func(how string) {
			t.Helper()
			var newer *raftfsm.FeatureError
			if err := <-n3.ended; !errors.As(err, &newer) || *newer != (raftfsm.FeatureError{Cluster: 2, Newest: 1}) {
				t.Errorf("%s: got %v", how, err)
			}
			n3.isolate()
			n3.replica = nil
		}
		stops("at the entry")
		n3.start()
		stops("started again")
		c.traffic(c.leader(), 3)
		if err := c.leader().replica.raft.Snapshot(maxTrailing); err != nil {
			t.Fatal(err)
		}
		n3.upgrade(2)
		c.until("it has caught up", func() bool {
			return n3.replica.State().View().Features == 2 &&
				n3.replica.Status().View.LastSeq == c.leader().replica.Status().View.LastSeq
		})
	})
}
