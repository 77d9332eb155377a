package replica

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/consensus"
	"chorale/node/consensus/raftlog"
	"chorale/node/status"
	"chorale/node/watchdog"
	"chorale/raftfsm"
)

// reports waits until the node has a problem of this kind that matches a pattern.
func (n *testNode) reports(kind status.Kind, pattern string) {
	n.c.t.Helper()
	matches := func(p status.Problem) bool {
		return p.Kind == kind && regexp.MustCompile(pattern).MatchString(p.String())
	}
	for i := 0; !slices.ContainsFunc(n.replica.Status().Problems, matches); i++ {
		if i == 100 {
			n.c.t.Fatalf("%s reports %q, want %s with %q", n.id, n.replica.Status().Problems, kind, pattern)
		}
		pass(250 * time.Millisecond)
	}
}

// logSlow stands in for the watchdog of the real log.
func (n *testNode) logSlow() string {
	if time.Duration(n.slowSync.Load()) >= watchdog.Deadline {
		return "storing entries"
	}
	return ""
}

// logSyncs stands in for the statistics of the real log.
func (n *testNode) logSyncs() (s raftlog.SyncStats) {
	if took := time.Duration(n.slowSync.Load()); took >= 250*time.Millisecond {
		s.Slow = "syncs took " + took.String()
	}
	s.Fastest = syncTime + time.Duration(n.recentSync.Load())
	s.Slowest = s.Fastest
	return s
}

// TestSlowDiskIsReported checks that each node reports and logs its slow disk, but still counts as a voter.
func TestSlowDiskIsReported(t *testing.T) {
	inBubble(t, 3, func(*Settings) {}, func(c *cluster) {
		c.untilWell()
		for _, n := range c.nodes {
			advice := "other work$"
			if n == c.leader() {
				advice = "transfer-leadership$"
			}

			n.slowSync.Store(int64(300 * time.Millisecond))
			n.reports(status.KindDiskSlow, "took 300ms.*"+advice)
			c.until("it is logged", func() bool { return c.logged(string(n.id) + " has a slow disk") })
			if s := n.replica.Status(); s.Quorum.Spare() != 1 || !s.Readiness.Ready() {
				c.t.Errorf("%s has the quorum %+v, and the readiness %+v", n.id, s.Quorum, s.Readiness)
			}

			n.slowSync.Store(0)
			c.untilWell()
		}
	})
}

func (c *cluster) logged(text string) bool {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	return strings.Contains(string(c.log), text)
}

// untilWell waits until all three nodes know of a spare voter, and of no problem.
func (c *cluster) untilWell() {
	c.t.Helper()
	for _, n := range c.nodes {
		c.until(string(n.id)+" reports no problem", func() bool {
			s := n.replica.Status()
			return len(s.Problems) == 0 && s.Quorum.Spare() == 1
		})
	}
}

// keepPublishing submits a segment's worth of data twice per second, without waiting for the results.
func (n *testNode) keepPublishing() (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	r, batch := n.replica, batchOf(message.ProducerID{}, 0, "a", strings.Repeat("x", 20<<10))
	go func() {
		for tick := time.Tick(500 * time.Millisecond); wait.For(ctx, tick); {
			r.Submit(ctx, Root, batch, func([]raftfsm.Outcome, error) {})
		}
	}()
	return stop
}

func (c *cluster) followers() (a, b *testNode) {
	i := slices.Index(c.nodes, c.leader())
	return c.nodes[(i+1)%3], c.nodes[(i+2)%3]
}

// TestUnhealthyVoter checks that a voter that couldn't carry on is neither counted nor ready, and that the others stay
// ready and say why.
func TestUnhealthyVoter(t *testing.T) {
	for why, harm := range map[string]func(leader, n *testNode){
		"doesn't answer":           func(_, n *testNode) { n.mute() },
		"has a nearly full disk":   func(_, n *testNode) { n.full(true) },
		"is not ready .no contact": func(leader, n *testNode) { leader.transport.Disconnect(n.transport.LocalAddr()) },
		"is more than 10s behind":  func(_, n *testNode) { n.slowSync.Store(int64(400 * time.Millisecond)) },
	} {
		t.Run(why, func(t *testing.T) {
			smallCalls := func(s *Settings) {
				s.Raft = consensus.DefaultConfig()
				s.Raft.MaxAppendEntries = 1
			}
			inBubble(t, 3, smallCalls, func(c *cluster) {
				c.untilWell()
				leader := c.leader()
				odd, other := c.followers()
				harm(leader, odd)
				for range 50 {
					leader.mustPublish("a", "x")
				}
				odd.reports(status.KindNotReady, "")
				for _, n := range []*testNode{leader, other} {
					n.reports(status.KindNoSpareVoter, string(odd.id)+" "+why)
					if s := n.replica.Status(); s.Quorum.Spare() != 0 || !s.Readiness.Ready() {
						c.t.Errorf("%s has the quorum %+v, and the readiness %+v", n.id, s.Quorum, s.Readiness)
					}
				}
				odd.connect()
				odd.full(false)
				odd.slowSync.Store(0)
				c.untilWell()
			})
		})
	}
}

// TestGrowingCluster checks what each size reports, and that a new node isn't ready before it votes.
func TestGrowingCluster(t *testing.T) {
	inBubble(t, 1, withIncarnations, func(c *cluster) {
		first := c.leader()
		c.introduceAll()
		first.mustPublish("a", "x")
		grow := func(n *testNode) {
			if err := c.join(n.request()); err != nil {
				c.t.Fatal(err)
			}
			c.until("it is ready", func() bool { return n.replica.Status().Readiness.Ready() })
			if role := c.is(n.id); role != "Voter" {
				c.t.Errorf("%s is ready as a %s", n.id, role)
			}
		}
		first.reports(status.KindSingleVoter, "serve --join")
		grow(c.add("n2", 2))
		first.reports(status.KindNoSpareVoter, "two voters.*serve --join")
		grow(c.add("n3", 3))
		c.untilWell()
		c.nodes[2].stop()
		c.nodes[1].reports(status.KindMemberDown, "the leader dials it at n3:7070.*chorale members delete n3")
	})
}

// TestWriteStall checks that the status of a follower and the log say why publishing stands still.
func TestWriteStall(t *testing.T) {
	for name, x := range map[string]struct {
		harm func(leader, a, b *testNode)
		kind status.Kind
		why  string
	}{
		"different files": {
			func(leader, _, b *testNode) { leader.deviant.Store(true); b.mute() },
			status.KindWriteStallFiles, "n. has built a different file",
		},
		"unwritten files": {
			func(_, a, b *testNode) { _ = a.files.Fault(`on write "*" fail ENOSPC`); b.mute() },
			status.KindWriteStallFiles, "n. hasn't written it",
		},
		"full disks": {
			func(_, a, b *testNode) { a.full(true); b.full(true) }, status.KindWriteStallDiskFull,
			"node n.*node n.*retention set",
		},
		"a network that loses large packets": {
			func(leader, _, _ *testNode) { leader.narrow.Store(true) }, status.KindWriteStallNoProgress,
			"haven't reached a majority",
		},
		"a hanging disk": {
			func(leader, _, _ *testNode) { leader.slowSync.Store(int64(watchdog.Deadline)) },
			status.KindWriteStallNoProgress, "n. waits for its disk",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, nil, func(c *cluster) {
				c.untilWell()
				a, b := c.followers()
				stop := c.leader().keepPublishing()
				defer stop()
				x.harm(c.leader(), a, b)
				a.reports(x.kind, x.why)
				c.until("it is logged", func() bool { return c.logged("problem=" + string(x.kind)) })
				if ready := a.replica.Status().Readiness; !ready.Ready() {
					c.t.Errorf("readers are sent away: %s", ready.Text)
				}
				stop()
				for _, n := range c.nodes {
					n.deviant.Store(false)
					n.narrow.Store(false)
					n.slowSync.Store(0)
					n.full(false)
					n.files.ClearFaults()
					n.connect()
				}
				pass(callLimit)
				c.untilWell()
			})
		})
	}
}

// TestNoFalseAlarm checks that a cluster reports only the slow disk if batches always wait but move, or if it is idle.
func TestNoFalseAlarm(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		c.untilWell()
		c.leader().slowSync.Store(int64(time.Second))
		for range 15 {
			c.leader().mustPublish("a", "x")
		}
		pass(20 * time.Second)

		c.logMu.Lock()
		defer c.logMu.Unlock()
		if log := string(c.log); strings.Count(log, "problem=") != strings.Count(log, "problem=disk_slow") {
			c.t.Error("another problem was logged")
		}
	})
}

// closeRaftPort keeps the other nodes from calling this node's Raft. They still reach its API.
func (n *testNode) closeRaftPort() {
	for _, other := range n.c.nodes {
		other.transport.Disconnect(n.transport.LocalAddr())
	}
}

// TestClosedRaftPort checks that a node names its Raft port, whatever it was doing when the port was closed.
func TestClosedRaftPort(t *testing.T) {
	for name, prepare := range map[string]func(*cluster) *testNode{
		"a running node": func(c *cluster) *testNode {
			n := c.follower()
			n.closeRaftPort()
			return n
		},
		"a restarted node": func(c *cluster) *testNode {
			n := c.follower()
			n.stop()
			n.start()
			n.closeRaftPort()
			return n
		},
		"a new node": func(c *cluster) *testNode {
			n := c.add("n4", 4)
			n.closeRaftPort()
			must.OK(c.t, c.join(n.request()))
			return n
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, withIncarnations, func(c *cluster) {
				c.introduceAll()
				n := prepare(c)
				advice := "not its Raft port at " + string(n.id) + ":7072.*firewall"
				n.reports(status.KindNotReady, advice)
				if n.id != "n4" { // it doesn't vote
					c.leader().reports(status.KindNoSpareVoter, advice)
				}

				n.connect()
				c.untilWell()
			})
		})
	}
}

// TestLeaderlessNode checks that a node doesn't blame its own Raft port if no leader reaches its API either.
func TestLeaderlessNode(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		c.untilWell()
		pass(time.Minute) // the time with a leader doesn't count
		n := c.follower()
		n.isolate()
		n.reports(status.KindNotReady, "no contact with a leader for .s$") // it could be an ordinary election
		pass(time.Minute)
		n.reports(status.KindNotReady, "majority of the voters.*each other's Raft ports, such as "+string(n.id)+":7072")
	})
}
