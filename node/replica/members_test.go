package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/membership/voters"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// withIncarnations gives each node the incarnation of its number.
func withIncarnations(s *Settings) {
	fmt.Sscanf(string(s.ID), "n%d", &s.Incarnation)
}

// withSmallTip is like withIncarnations. It also keeps nodes from building an old file again from memory.
func withSmallTip(s *Settings) {
	withIncarnations(s)
	s.TipBytes = 8 << 10
}

// add starts a node with an empty disk that isn't a member yet.
func (c *cluster) add(id string, folder members.Incarnation) *testNode {
	n := &testNode{
		c: c, id: raft.ServerID(id), settings: c.nodes[0].settings, files: disk.NewMem(uint64(folder)),
		store: raft.NewInmemStore(), snaps: raft.NewInmemSnapshotStore(),
	}
	n.settings.ID, n.settings.Incarnation = n.id, folder
	c.logMu.Lock()
	c.nodes = append(c.nodes, n)
	c.logMu.Unlock()
	n.full(false)
	n.start()
	return n
}

// wipe replaces the disk of a node.
func (n *testNode) wipe(folder members.Incarnation) {
	n.files = disk.NewMem(uint64(folder))
	n.store = raft.NewInmemStore()
	n.snaps = raft.NewInmemSnapshotStore()
	n.settings.Incarnation = folder
}

func (n *testNode) request() voters.JoinRequest {
	data, _ := n.store.LastIndex()
	return voters.JoinRequest{
		ID:          n.id,
		Incarnation: n.settings.Incarnation,
		Voter:       true,
		HasData:     data > 0,
		Features:    n.settings.withDefaults().Features,
	}
}

// join asks the leader until it gets a clear answer.
func (c *cluster) join(q voters.JoinRequest) error {
	c.t.Helper()
	for range 100 {
		_, err := c.leader().replica.Voters().Join(context.Background(), q)
		var refused *voters.Refusal
		if err == nil || errors.As(err, &refused) {
			return err
		}
		pass(100 * time.Millisecond)
	}
	c.t.Fatal("no leader answers")
	return nil
}

func (c *cluster) introduceAll() {
	c.t.Helper()
	for _, n := range c.nodes {
		if n.replica != nil {
			if err := c.join(n.request()); err != nil {
				c.t.Fatal(err)
			}
		}
	}
}

// is returns the role of a node in the leader's configuration.
func (c *cluster) is(id raft.ServerID) string {
	for _, s := range c.leader().replica.Raft().Servers() {
		if s.ID == id {
			return s.Suffrage.String()
		}
	}
	return "none"
}

func (c *cluster) untilIs(id raft.ServerID, want string) {
	c.t.Helper()
	c.until(fmt.Sprintf("%s is %s", id, want), func() bool { return c.is(id) == want })
}

// refusal checks the reason of a refusal.
func refusal(t *testing.T, err error, reason string) {
	t.Helper()
	var r *voters.Refusal
	if !errors.As(err, &r) || r.Reason != reason {
		t.Errorf("%v, want a refusal because of %s", err, reason)
	}
}

// TestLifeOfMembers checks that a node joins, votes once it has log and files, and is removed. It can only return
// with an empty directory.
func TestLifeOfMembers(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		for i := range 60 {
			c.leader().mustPublish("app/a", fmt.Sprint(i), string(make([]byte, 2000)))
		}
		c.until("there are files", func() bool { return len(c.leader().replica.Catalog().Files()) > 2 })

		n4 := c.add("n4", 4)
		if err := c.join(n4.request()); err != nil {
			t.Fatal(err)
		}
		c.untilIs("n4", "Nonvoter")
		c.untilIs("n4", "Voter")
		if h := n4.replica.Health(); h.MissingFiles > 0 {
			t.Errorf("a voter lacks %d files", h.MissingFiles)
		}
		c.sameEverywhere()

		if err := c.leader().replica.Voters().Remove(context.Background(), "n4"); err != nil {
			t.Fatal(err)
		}
		c.untilIs("n4", "none")
		var removed *voters.RemovedError
		if err := <-n4.ended; !errors.As(err, &removed) {
			t.Errorf("the removed node: got %v", err)
		}
		n4.isolate()
		n4.replica = nil
		refusal(t, c.join(n4.request()), voters.ReasonRemoved)

		// Its log may not say what was committed. But nobody talks to it, and it disturbs nobody.
		term := c.leader().replica.Status().Term
		n4.start()
		pass(20 * time.Second)
		if why := n4.replica.Readiness().Text; why == "" {
			t.Error("the node is ready")
		}
		if got := c.leader().replica.Status().Term; got != term {
			t.Errorf("the term changed from %d to %d", term, got)
		}
		n4.stop()
		n4.wipe(44)
		n4.start()
		if err := c.join(n4.request()); err != nil {
			t.Fatal(err)
		}
		c.untilIs("n4", "Voter")
		c.leader().mustPublish("app/a", "last")
		c.sameEverywhere()
	})
}

// askTwice sends the request of a wiped node, and again after the member has been silent for long enough.
func (c *cluster) askTwice(n *testNode) error {
	c.t.Helper()
	refusal(c.t, c.join(n.request()), voters.ReasonReplacing)
	pass(6 * time.Second)
	return c.join(n.request())
}

// TestWipedVoters checks that nodes with empty directories come back without the votes of those that had their IDs.
func TestWipedVoters(t *testing.T) {
	for _, registered := range []bool{false, true} {
		inBubble(t, 5, withIncarnations, func(c *cluster) {
			if registered {
				c.introduceAll()
			}
			leader := c.leader()
			leader.mustPublish("app/a", "first")
			wiped := slices.DeleteFunc(slices.Clone(c.nodes), func(n *testNode) bool { return n == leader })[:2]
			for _, n := range wiped {
				n.stop()
				n.wipe(n.settings.Incarnation + 70)
			}
			for _, n := range wiped {
				if err := c.askTwice(n); err != nil || c.is(n.id) != "Nonvoter" {
					t.Fatalf("%s is %s: %v", n.id, c.is(n.id), err)
				}
			}
			for _, n := range wiped {
				n.start()
				c.untilIs(n.id, "Voter")
			}
			c.sameEverywhere()
		})
	}
}

// TestWipedNonVoter checks that a member keeps its role, and that its old disk can't come back.
func TestWipedNonVoter(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		n := c.follower()
		if err := c.leader().replica.Voters().SetVoter(context.Background(), n.id, false); err != nil {
			t.Fatal(err)
		}
		old := n.request()
		n.stop()
		n.wipe(77)
		err := c.askTwice(n)
		if m, _ := c.leader().replica.State().Members().Find(string(n.id)); err != nil || m.Voter {
			t.Errorf("%+v: %v", m, err)
		}
		refusal(t, c.join(old), voters.ReasonOtherDirectory)
	})
}

// TestDuplicateID checks that an empty node doesn't replace a member that runs, or that it has once met.
func TestDuplicateID(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		n := c.follower()
		q := n.request()
		q.Incarnation, q.HasData = 77, false
		n.stop()
		refusal(t, c.join(q), voters.ReasonReplacing)
		n.start()
		pass(6 * time.Second)
		refusal(t, c.join(q), voters.ReasonOtherDirectory)
		n.stop()
		refusal(t, c.join(q), voters.ReasonReplacing) // the wait begins again
		pass(6 * time.Second)
		q.DuplicateID = true
		refusal(t, c.join(q), voters.ReasonOtherDirectory)
	})
}

// TestDemoteNonVoter checks that the demotion of a non-voter succeeds even if the node has the last copy of a file.
// But the node isn't removed, not even if it starts without its disk.
func TestDemoteNonVoter(t *testing.T) {
	inBubble(t, 1, withSmallTip, func(c *cluster) {
		c.introduceAll()
		leader, n2 := c.leader(), c.add("n2", 2)
		q := n2.request()
		q.Voter = false
		if err := c.join(q); err != nil {
			t.Fatal(err)
		}
		c.traffic(leader, 20)
		pass(time.Minute) // until both nodes have all files
		n2.stingy.Store(true)
		lost := leader.replica.Catalog().Files()[0]
		if err := leader.files.Mount().Remove(Dir + "/" + lost.Name()); err != nil {
			t.Fatal(err)
		}
		if leader.replica.history.Verify(lost, func(int64) error { return nil }) == nil {
			t.Fatal("the leader doesn't miss the file")
		}
		refusal(t, leader.replica.Voters().Remove(context.Background(), n2.id), voters.ReasonFiles)
		if err := leader.replica.Voters().SetVoter(context.Background(), n2.id, false); err != nil {
			t.Error(err)
		}
		n2.stop()
		n2.wipe(77)
		refusal(t, c.askTwice(n2), voters.ReasonReplacing)
	})
}

// TestAbandonedRemoval gives up on a removal while a disk is slow. The next removal must take it into account.
func TestAbandonedRemoval(t *testing.T) {
	inBubble(t, 2, withIncarnations, func(c *cluster) {
		c.introduceAll()
		leader, follower := c.leader(), c.follower()
		pass(2 * time.Second)
		sync := make(chan error, 1)
		follower.nextSync.Store(&sync)
		ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
		defer cancel()
		if err := leader.replica.Voters().Remove(ctx, follower.id); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		time.AfterFunc(50*time.Millisecond, func() { sync <- nil })
		refusal(t, leader.replica.Voters().Remove(context.Background(), leader.id), voters.ReasonLastVoter)
	})
}

// TestRemoveLeader checks that a leader hands over before it is removed.
func TestRemoveLeader(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		leader := c.leader()
		pass(2 * time.Second)
		if err := leader.replica.Voters().Remove(context.Background(), leader.id); err != nil {
			t.Fatal(err)
		}
		var removed *voters.RemovedError
		if err := <-leader.ended; !errors.As(err, &removed) {
			t.Errorf("the removed leader: got %v", err)
		}
		leader.isolate()
		leader.replica = nil
		c.untilIs(leader.id, "none")
		c.leader().mustPublish("a", "x")
		c.sameEverywhere()
	})
}

// TestSafeQuorum checks that no change may leave the cluster without a majority.
func TestSafeQuorum(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		down := c.follower()
		down.stop()
		for _, n := range c.nodes { // although the one that is down answered a moment ago
			if n != c.leader() && n != down {
				refusal(t, c.leader().replica.Voters().Remove(context.Background(), n.id), voters.ReasonQuorum)
			}
		}
		c.leader().mustPublish("a", "x")
		pass(5 * time.Second)
		leader := c.leader()
		r := leader.replica.Voters()
		var other raft.ServerID
		for _, n := range c.nodes {
			if n != leader && n != down {
				other = n.id
			}
		}
		for _, id := range []raft.ServerID{leader.id, other} {
			refusal(t, r.Remove(context.Background(), id), voters.ReasonQuorum)
			refusal(t, r.SetVoter(context.Background(), id, false), voters.ReasonQuorum)
		}
		refusal(t, r.Remove(context.Background(), "nobody"), voters.ReasonUnknown)
		_, err := r.Transfer(context.Background(), down.id)
		refusal(t, err, voters.ReasonBehind)
		if err := r.Remove(context.Background(), down.id); err != nil {
			t.Fatal(err)
		}
		c.untilIs(down.id, "none")
		pass(2 * time.Second)
		if err := c.leader().replica.Voters().Remove(context.Background(), other); err != nil {
			t.Fatal(err) // of two that live, one may go
		}
		c.untilIs(other, "none")
		refusal(t, c.leader().replica.Voters().Remove(context.Background(), c.leader().id), voters.ReasonLastVoter)
		if _, err := c.leader().publish(batchOf(message.ProducerID{}, 0, "a", "y")); err != nil {
			t.Fatal(err)
		}
	})
}

// TestChangeUnknown checks that a change of a leader that loses its majority ends with ErrUnknown.
func TestChangeUnknown(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		pass(2 * time.Second)
		leader := c.leader()
		leader.isolate()
		err := leader.replica.Voters().SetVoter(context.Background(), leader.replica.ID(), true)
		if !errors.Is(err, ErrUnknown) {
			t.Errorf("promoting a node without a majority: got %v", err)
		}
		leader.connect()
		pass(5 * time.Second)
		c.leader().mustPublish("a", "x")
		c.sameEverywhere()
	})
}

// TestNonVoter checks that a non-voter stays one until it is promoted, and can be demoted.
func TestNonVoter(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		n4 := c.add("n4", 4)
		q := n4.request()
		q.Voter = false
		if err := c.join(q); err != nil {
			t.Fatal(err)
		}
		c.untilIs("n4", "Nonvoter")
		pass(time.Minute)
		if got := c.is("n4"); got != "Nonvoter" {
			t.Errorf("after a minute: got %s", got)
		}
		_, err := c.leader().replica.Voters().Transfer(context.Background(), "n4")
		refusal(t, err, voters.ReasonNotVoter)
		for _, voter := range []bool{true, false} {
			if err := c.leader().replica.Voters().SetVoter(context.Background(), "n4", voter); err != nil {
				t.Fatal(err)
			}
			c.untilIs("n4", map[bool]string{true: "Voter", false: "Nonvoter"}[voter])
		}
		c.leader().mustPublish("a", "x")
		c.sameEverywhere()
	})
}

// TestTransfer checks that leadership moves to the node that was named.
func TestTransfer(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		pass(3 * time.Second)
		for _, n := range slices.Clone(c.nodes) {
			pass(2 * time.Second)
			if to, err := c.leader().replica.Voters().Transfer(context.Background(), n.id); err != nil || to != n.id {
				t.Fatalf("to %s: %s, %v", n.id, to, err)
			}
			c.until("it leads", func() bool { return c.leader() == n })
		}
	})
}

// TestDeadAreRemoved checks that silent nodes are removed after RemoveDead, one at a time, and only while a
// majority is left.
func TestDeadAreRemoved(t *testing.T) {
	const allowed = time.Minute
	impatient := func(s *Settings) {
		withIncarnations(s)
		s.RemoveDead = allowed
	}
	inBubble(t, 5, impatient, func(c *cluster) {
		c.introduceAll()
		leader := c.leader()
		var others []*testNode
		for _, n := range c.nodes {
			if n != leader {
				others = append(others, n)
			}
		}
		others[0].stop()
		pass(allowed - 5*time.Second)
		others[0].start()
		pass(2 * allowed)
		if s := c.is(others[0].id); s != "Voter" {
			t.Fatalf("the node that came back in time: got %s", s)
		}
		for i, n := range others[:2] {
			n.stop()
			pass(allowed - 5*time.Second)
			if s := c.is(n.id); s != "Voter" {
				t.Fatalf("dead node %d is %s before its time", i, s)
			}
			c.untilIs(n.id, "none")
		}
		// Of three voters one is dead and goes; of the two that are left none may.
		others[2].stop()
		pass(allowed)
		c.untilIs(others[2].id, "none")
		others[3].stop()
		pass(3 * allowed)
		for _, s := range leader.replica.Raft().Servers() {
			if s.ID == others[3].id {
				return
			}
		}
		t.Error("a voter was removed without a majority")
	})
}

// TestRemovalWaitsForTheConfiguration checks that a removal waits until the remaining voters know about a new
// voter. Otherwise they would refuse to vote for it.
func TestRemovalWaitsForTheConfiguration(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.introduceAll()
		leader := c.leader()
		var deaf, other *testNode
		for _, n := range c.nodes {
			if n != leader {
				deaf, other = n, deaf
			}
		}
		n4 := c.add("n4", 4)
		if err := c.join(n4.request()); err != nil {
			t.Fatal(err)
		}
		deaf.transport.DisconnectAll()
		for _, n := range c.nodes {
			n.transport.Disconnect(deaf.transport.LocalAddr())
		}
		c.untilIs("n4", "Voter")
		if err := leader.replica.Voters().Remove(context.Background(), other.id); err != nil {
			t.Fatal(err) // two of three know
		}
		c.untilIs(other.id, "none")
		refusal(t, leader.replica.Voters().Remove(context.Background(), "n4"), voters.ReasonBehind)
		refusal(t, leader.replica.Voters().Remove(context.Background(), leader.id), voters.ReasonBehind)
		deaf.connect()
		c.until("it may go", func() bool { return c.leader().replica.Voters().Remove(context.Background(), "n4") == nil })
		c.untilIs("n4", "none")
	})
}

// TestLeavingLeaderIsStillNeeded checks that the leader of two voters stays until the other one leads, even if its
// votes are lost for a while.
func TestLeavingLeaderIsStillNeeded(t *testing.T) {
	demote := func(r *voters.Voters, ctx context.Context, id raft.ServerID) error { return r.SetVoter(ctx, id, false) }
	for _, c := range []struct {
		name    string
		change  func(*voters.Voters, context.Context, raft.ServerID) error
		lost    time.Duration
		stopped bool
	}{
		{"removed", (*voters.Voters).Remove, 30 * time.Second, false},
		{"removed and stopped", (*voters.Voters).Remove, time.Second, true},
		{"demoted and stopped", demote, time.Second, true},
	} {
		t.Run(c.name, func(t *testing.T) { leaveVoteless(t, c.change, c.lost, c.stopped) })
	}
}

func leaveVoteless(
	t *testing.T, change func(*voters.Voters, context.Context, raft.ServerID) error, lost time.Duration, stopped bool,
) {
	inBubble(t, 2, withIncarnations, func(c *cluster) {
		c.introduceAll()
		leader, other := c.leader(), c.follower()
		pass(2 * time.Second)
		other.voteless.Store(true)
		changed := make(chan error, 1)
		go func() { changed <- change(leader.replica.Voters(), context.Background(), leader.id) }()
		c.until("the change is committed", func() bool {
			m, _ := leader.replica.State().Members().Find(string(leader.id))
			return m.Removed || !m.Voter
		})
		if stopped {
			leader.cancel()
		}
		pass(lost)
		other.voteless.Store(false)
		if err := <-changed; !stopped {
			refusal(t, err, voters.ReasonUnfinished) // it did not wait for ever
		}
		<-leader.ended
		leader.isolate()
		leader.replica = nil
		c.until("the other one leads alone", func() bool { return c.is(leader.id) != "Voter" })
		c.leader().mustPublish("a", "x")
	})
}
