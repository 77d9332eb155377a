package replica

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"chorale/membership/voters"
	"chorale/node/consensus"
	"chorale/node/watchdog"
)

// memberFaults are the ways in which a member can be unwell.
var memberFaults = map[string]func(c *cluster, n *testNode){
	"dead":                func(_ *cluster, n *testNode) { n.stop() },
	"cut off":             func(_ *cluster, n *testNode) { n.isolate() },
	"API cut":             func(_ *cluster, n *testNode) { n.mute() },
	"API cut from leader": func(c *cluster, n *testNode) { n.deafTo.Store(c.leader()) },
	"draining":            func(_ *cluster, n *testNode) { n.draining.Store(true) },
	"disk full":           func(_ *cluster, n *testNode) { n.full(true) },
	"disk hangs":          func(_ *cluster, n *testNode) { n.slowSync.Store(int64(watchdog.Deadline)) },
	"Raft cut": func(_ *cluster, n *testNode) {
		n.isolate()
		n.reachable.Store(n.replica)
	},
	"lagging": func(c *cluster, n *testNode) {
		n.slowSync.Store(int64(400 * time.Millisecond))
		for range 150 {
			c.leader().mustPublish("a", "x")
		}
	},
	"files missing": func(c *cluster, n *testNode) {
		c.traffic(c.leader(), 20)
		pass(5 * time.Second)
		for _, m := range c.nodes {
			m.stingy.Store(true)
		}
		if err := n.files.Mount().Remove(Dir + "/" + n.replica.Catalog().Files()[0].Name()); err != nil {
			c.t.Fatal(err)
		}
		n.replica.files.List(c.t.Context())
	},
}

// trio is a cluster of three, in which the member odd is unwell.
type trio struct {
	*cluster
	ctx              context.Context
	vs               *voters.Voters // of the leader
	lead, odd, other *testNode
	onlyLacksFiles   bool // so the member can still vote
}

// refuses checks that a command was refused, and that the reason names the unwell member.
func (c trio) refuses(command string, err error) {
	c.t.Helper()
	if _, ok := errors.AsType[*voters.Refusal](err); !ok || !strings.Contains(err.Error(), string(c.odd.id)) {
		c.t.Fatalf("%s: got %v, want a refusal because of %s", command, err, c.odd.id)
	}
}

func (c trio) allows(command string, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("%s: %v", command, err)
	}
}

// memberCommands check what the commands do while a member is unwell. Each gets a cluster of its own.
var memberCommands = map[string]func(c trio){
	"report": func(c trio) {
		for _, n := range []*testNode{c.lead, c.other} {
			s := n.replica.Status()
			_, why := c.vs.Condition(n.id)
			if s.Quorum.Healthy() != 2 || (s.Quorum.Spare() > 0) != c.onlyLacksFiles || why != "" || !s.Readiness.Ready() {
				c.t.Errorf("%s has the quorum %+v, the readiness %+v, and is unhealthy: %q", n.id, s.Quorum, s.Readiness, why)
			}
		}
	},
	"drain": func(c trio) {
		c.refuses("drain the leader", c.vs.MayStop(c.ctx))
		c.refuses("drain the follower", c.other.replica.Voters().MayStop(c.ctx))
		if c.odd.reachable.Load() != nil {
			c.allows("drain the unwell member", c.odd.replica.Voters().MayStop(c.ctx))
		}
	},
	"remove": func(c trio) {
		c.refuses("remove the leader", c.vs.Remove(c.ctx, c.lead.id))
		c.refuses("remove the follower by force", c.vs.ForceRemove(c.ctx, c.other.id))
		c.allows("remove the unwell member", c.vs.Remove(c.ctx, c.odd.id))
	},
	"demote": func(c trio) {
		c.refuses("demote the leader", c.vs.SetVoter(c.ctx, c.lead.id, false))
		c.refuses("demote the follower", c.vs.SetVoter(c.ctx, c.other.id, false))
	},
	"promote": func(c trio) {
		c.allows("demote the unwell member", c.vs.SetVoter(c.ctx, c.odd.id, false))
		c.allows("promote it", c.vs.SetVoter(c.ctx, c.odd.id, true))
		pass(5 * time.Second)
		if role := c.is(c.odd.id); (role == "Voter") != c.onlyLacksFiles {
			c.t.Errorf("the unwell member is a %s", role)
		}
	},
	"transfer": func(c trio) {
		_, err := c.vs.Transfer(c.ctx, c.odd.id)
		c.refuses("transfer to the unwell member", err)
		if to, err := c.vs.Transfer(c.ctx, ""); err != nil || to != c.other.id {
			c.t.Errorf("the successor is %s, want %s: %v", to, c.other.id, err)
		}
	},
}

// TestUnwellMember crosses each command with each fault. Publishing must go on afterwards.
func TestUnwellMember(t *testing.T) {
	tune := func(s *Settings) {
		withSmallTip(s)
		s.Raft = consensus.DefaultConfig()
		s.Raft.MaxAppendEntries = 1 // so that a slow disk makes a node lag
	}
	for fault, harm := range memberFaults {
		for command, check := range memberCommands {
			t.Run(fault+"/"+command, func(t *testing.T) {
				inBubble(t, 3, tune, func(c *cluster) {
					c.introduceAll()
					c.untilWell()
					lead := c.leader()
					odd, other := c.followers()
					vs := lead.replica.Voters()

					harm(c, odd)
					defer func() { pass(time.Duration(odd.slowSync.Swap(0))) }() // the last write must end
					c.until("the leader notices", func() bool {
						condition, _ := vs.Condition(odd.id)
						return condition != voters.Healthy
					})
					pass(time.Second) // until it has told the followers

					check(trio{c, c.t.Context(), vs, lead, odd, other, fault == "files missing"})
					pass(time.Second)
					c.leader().mustPublish("a", "after")
				})
			})
		}
	}
}

// TestDrainRightAfterRestart checks that a drain waits for the previous node of a rolling restart.
func TestDrainRightAfterRestart(t *testing.T) {
	inBubble(t, 3, withIncarnations, func(c *cluster) {
		c.untilWell()
		ctx := c.t.Context()
		for _, n := range c.nodes {
			if err := voters.Patiently(ctx, func() error { return n.replica.Voters().MayStop(ctx) }); err != nil {
				c.t.Fatal(err)
			}
			n.stop()
			pass(time.Second)
			n.start()
		}
		c.untilWell()
	})
}
