package replica

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/compactor"
	"chorale/internal/must"
	"chorale/membership/voters"
	"chorale/node/consensus"
	"chorale/node/status"
	"chorale/segments"
)

// These tests have copies that take minutes.

// copyingSlowly gives a node small files, merges of any size, and a log that is too short to rebuild the history.
func copyingSlowly(s *Settings) {
	withSmallTip(s)
	s.SegmentBytes, s.FetchRate = 2<<10, 1<<10
	s.Compact, s.CompactRate = true, 64<<10
	s.Compaction = compactor.Settings{FanOut: 4, RangeBytes: 1 << 30, StoreBytes: 4 << 10, MaxStores: 8, MaxBacklog: 100}

	s.Raft = consensus.DefaultConfig()
	s.Raft.TrailingLogs, s.Raft.SnapshotThreshold, s.Raft.SnapshotInterval = 8, 8, time.Second
}

// addSegments publishes segments of about 2 KiB that hardly compress, with a pause after each.
func (c *cluster) addSegments(n int, pause time.Duration) {
	c.t.Helper()
	for i := range n {
		payload := make([]byte, 2<<10)
		rand.Read(payload)
		c.leader().mustPublish(fmt.Sprint("app/", i%16), string(payload))
		pass(pause)
	}
}

// duringCopy runs a test when a follower was replaced, votes, and still lacks most of the history.
func duringCopy(t *testing.T, test func(c *cluster, lead, other, fresh *testNode)) {
	inBubble(t, 3, copyingSlowly, func(c *cluster) {
		c.introduceAll()
		c.addSegments(60, 500*time.Millisecond)
		lead := c.leader()
		other, old := c.followers()

		old.stop()
		must.OK(t, lead.replica.Voters().Remove(c.t.Context(), old.id))
		fresh := c.add("n4", 4)
		must.OK(t, c.join(fresh.request()))
		c.untilIs(fresh.id, "Voter")
		pass(time.Second)

		if fresh.replica.HasHistory() {
			t.Fatal("the copy has ended before the vote")
		}
		test(c, lead, other, fresh)
	})
}

func TestCopyingVoterIsNoCopy(t *testing.T) {
	duringCopy(t, func(c *cluster, lead, other, fresh *testNode) {
		ctx, vs := c.t.Context(), lead.replica.Voters()
		if s := fresh.replica.Status(); s.Readiness.Reason != status.FilesMissing || !fresh.replica.Readiness().Ready() {
			t.Errorf("the new node must serve, and not be ready: %+v", s.Readiness)
		}
		if q := vs.Quorum(); q.Spare() != 1 || q.Copies != 2 || q.Healthy() != 2 {
			t.Errorf("got %+v, want a spare voter and two copies", q)
		}

		refusal(t, vs.Remove(ctx, other.id), voters.ReasonFiles)
		refusal(t, vs.SetVoter(ctx, other.id, false), voters.ReasonFiles)
		refusal(t, other.replica.Voters().MayStop(ctx), voters.ReasonFiles)

		// Stopping the node first doesn't get around that.
		other.stop()
		refusal(t, vs.Remove(ctx, other.id), voters.ReasonLastCopy)
		c.until("the status warns of the last copy", func() bool { // it is from the latest round of health requests
			return strings.Contains(fmt.Sprint(lead.replica.Status().Problems), "no spare copy")
		})
	})
}

// TestCopyEndsUnderLoad publishes faster than the new node may fetch. Merges of the whole history fall due meanwhile.
func TestCopyEndsUnderLoad(t *testing.T) {
	duringCopy(t, func(c *cluster, lead, _, fresh *testNode) {
		history := lead.replica.history.Stats().Bytes
		for !fresh.replica.HasHistory() {
			c.addSegments(1, time.Second)
			if got := fresh.replica.files.FetchStatus().Received; got > history*11/10 {
				t.Fatalf("the node has fetched %d bytes for a history of %d", got, history)
			}
		}
		c.sameEverywhere()
	})
}

// TestMergesGoOnDuringCopy makes the majority depend on the new node, while a job needs files that it lacks.
func TestMergesGoOnDuringCopy(t *testing.T) {
	duringCopy(t, func(c *cluster, lead, other, _ *testNode) {
		other.stop()
		lead.stingy.Store(true)

		var rewrite segments.Job
		for _, f := range lead.replica.history.Manifest().Ranges()[0].Files {
			rewrite.Inputs = append(rewrite.Inputs, f.Hash)
		}
		must.OK(t, lead.replica.raft.Propose(c.t.Context(), rewrite))

		c.addSegments(40, 500*time.Millisecond)
		c.until("no job is active or due", func() bool {
			s := lead.replica.Status()
			return s.Job == 0 && s.Backlog == 0
		})
		if n := lead.tiers()[0]; n > 8 {
			t.Errorf("%d segments weren't merged", n)
		}
	})
}

func TestCopyingLeaderHandsOver(t *testing.T) {
	duringCopy(t, func(c *cluster, lead, other, fresh *testNode) {
		// Only the new node has the last message, so only it can win.
		other.stop()
		lead.mustPublish("app/0", "last")
		lead.isolate()
		lead.stop()
		other.start()

		c.until("the complete voter leads", func() bool { return c.leader() == other })
		if fresh.replica.HasHistory() {
			t.Error("the copy has ended before the handover")
		}
	})
}

// TestFirstInputIsNotEnough: a node returns with only the first input of a merge that has covered the whole history.
func TestFirstInputIsNotEnough(t *testing.T) {
	inBubble(t, 3, copyingSlowly, func(c *cluster) {
		c.addSegments(4, time.Second)
		c.settled()
		lead, away := c.leader(), c.follower()
		away.isolate()
		c.addSegments(8, time.Second)
		c.until("one run is left", func() bool { return len(lead.replica.history.Manifest().Ranges()) == 1 })
		for range 20 { // so that a snapshot has that manifest
			lead.mustPublish("app/0", "")
		}
		pass(3 * time.Second)

		for _, n := range c.nodes {
			n.stingy.Store(true)
		}
		away.connect()
		c.until("the node has the log", func() bool { return away.replica.State().End() == lead.replica.State().End() })
		if s := away.replica.Status(); s.History.Superseded == 0 || away.replica.HasHistory() {
			t.Errorf("the node must keep its old files, and know that they aren't all: %+v", s.History)
		}
	})
}

func TestGrowthAdvice(t *testing.T) {
	q := voters.Quorum{Voters: 2}
	if got := growthAdvice(q); !strings.Contains(got, "add a third") {
		t.Errorf("with two voters: %s", got)
	}

	q.Joining = append(q.Joining, "n3")
	if got := growthAdvice(q); got != "wait until the leader has promoted n3" {
		t.Errorf("while the third joins: %s", got)
	}
}
