package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/membership/voters"
	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
)

const day = 24 * time.Hour

// publishTime publishes the current time to a/b.
func (n *testNode) publishTime() {
	n.c.t.Helper()
	n.mustPublish("a/b", time.Now().Format(time.RFC3339Nano))
}

// clockErrors returns how far the time of each message is ahead of the time in its payload. Less
// than clock.Tolerance counts as nothing: elections and waiting for a leader take a while.
func (n *testNode) clockErrors() string {
	n.c.t.Helper()
	s, err := n.subscribe(subscription.Request{Filters: []string{"**"}, UntilTip: true})
	if err != nil {
		n.c.t.Fatal(err)
	}
	defer s.Close()
	var out []time.Duration
	for {
		b, p, err := s.Next(context.Background(), nil, 1<<20)
		if err != nil {
			n.c.t.Fatal(err)
		}
		for len(b) > 0 {
			r := message.Record(b[:message.Record(b).Size()])
			published, err := time.Parse(time.RFC3339Nano, string(r.Payload()))
			if err != nil {
				n.c.t.Fatal(err)
			}
			out = append(out, time.Unix(0, r.Time()).Sub(published).Round(2*voters.Tolerance))
			b = b[message.Stride(r.Size()):]
		}
		if p.Scanned >= n.replica.State().End() {
			return fmt.Sprint(out)
		}
	}
}

// TestLeaderWithWrongClock checks that a leader hands over if its clock jumps. No message gets a wrong time, none
// expires early, and the node can't lead until its clock is right.
func TestLeaderWithWrongClock(t *testing.T) {
	for _, jump := range []time.Duration{400 * day, -30 * 365 * day, time.Minute} {
		inBubble(t, 3, nil, func(c *cluster) {
			c.rule(retention.Rule{Filter: "a/**", Age: int64(365 * day)})
			old := c.leader()
			old.publishTime()
			old.ahead.Store(int64(jump))
			old.publishTime()
			c.until("another node leads", func() bool { return c.leader() != old })
			pass(5 * time.Second)
			if s := old.replica.Status(); !strings.Contains(s.ClockWrong, "the cluster's time") ||
				s.ClockAhead.Round(time.Second) != jump || !old.replica.Readiness().Ready() {
				t.Errorf("got a clock %v ahead (%q), not ready because %q",
					s.ClockAhead, s.ClockWrong, old.replica.Readiness().Text)
			}
			var refused *voters.Refusal
			if _, err := c.leader().replica.Voters().Transfer(context.Background(), old.id); !errors.As(err, &refused) ||
				refused.Reason != voters.ReasonClock {
				t.Errorf("handing over to a node with a wrong clock: got %v", err)
			}
			c.leader().publishTime()
			old.ahead.Store(0)
			c.until("its clock is right", func() bool { return old.replica.Status().ClockWrong == "" })
			if got := c.leader().clockErrors(); got != "[0s 0s 0s]" {
				t.Errorf("message times are wrong by %s", got)
			}
		})
	}
}

// TestLoneClock checks that a single node follows its clock ahead and back. Messages expire by their age, not by
// these jumps.
func TestLoneClock(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		restart := func(ahead time.Duration) {
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.ahead.Store(int64(ahead))
			n.start()
			n = c.leader()
			pass(3 * time.Second)
		}
		c.rule(retention.Rule{Filter: "a/**", Age: int64(365 * day)})
		n.publishTime()
		restart(400 * day)
		n.publishTime()
		restart(0)
		n.publishTime()
		if got := n.clockErrors(); got != "[0s 9600h0m0s 0s]" {
			t.Errorf("message times are wrong by %s", got)
		}
		pass(11 * time.Minute) // the clock is confirmed now
		n.publishTime()
		if after, _, err := n.replica.history.SeekTime(time.Now().Add(-time.Second).UnixNano()); err != nil || after != 3 {
			t.Errorf("start of the last second: got seq %d, %v", after, err)
		}
		restart(-30 * 365 * day)
		n.publishTime()
		if s := n.replica.Status(); !strings.Contains(s.ClockWrong, "behind the cluster's time") {
			t.Errorf("a clock in 1970: got %q", s.ClockWrong)
		}
		if got := n.clockErrors(); got != "[0s 9600h0m0s 0s 0s 0s]" {
			t.Errorf("message times are wrong by %s", got)
		}
		c.rule(retention.Rule{Filter: "a/**", Age: int64(time.Second)})
		pass(5 * time.Second)
		if left, _ := n.left("a/**"); len(left) != 0 {
			t.Errorf("got %d messages", len(left))
		}
	})
}

// TestUptimeIsStored checks that an idle cluster remembers its uptime when all nodes restart.
func TestUptimeIsStored(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		n.publishTime()
		c.retain(raftfsm.Retention{Age: int64(48 * time.Minute)})
		for range 10 {
			pass(6 * time.Minute)
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.start()
			n = c.leader()
		}
		if up := time.Duration(n.replica.fsm.View().Uptime); up < 40*time.Minute || up > 62*time.Minute {
			t.Errorf("uptime after an hour: got %v", up)
		}
	})
}

// TestUptimeOfAbsentNode elects a node that has kept an uptime which the others have lost in a restart. Their new
// messages must not seem old. The node is a follower or the former leader.
func TestUptimeOfAbsentNode(t *testing.T) {
	for _, choose := range []func(*cluster) *testNode{(*cluster).follower, (*cluster).leader} {
		inBubble(t, 3, nil, func(c *cluster) {
			c.rule(retention.Rule{Filter: "a/**", Age: int64(time.Minute)})
			pass(2 * time.Minute)
			absent := choose(c)
			absent.isolate() // from now on, it gets no health requests, and so no time
			others := slices.DeleteFunc(c.machines(), func(n *testNode) bool { return n == absent })
			for _, n := range others {
				n.stop()
			}
			pass(5 * time.Second)
			for _, n := range others {
				n.start()
			}
			absent.isolate()
			c.leader().mustPublish("a/b", "new")
			absent.connect()
			absent.reachable.Store(nil)
			c.until("the absent node leads", func() bool {
				_ = c.leader().replica.Raft().TransferLeadership(c.t.Context(), absent.id, absent.transport.LocalAddr())
				return c.leader() == absent
			})
			absent.connect()
			pass(10 * time.Second)
			if left, _ := absent.left("a/**"); len(left) != 1 {
				t.Errorf("the message has expired early, at an uptime of %v", time.Duration(absent.replica.clock.Now().Uptime))
			}
		})
	}
}

// TestClockOfFormerLeader checks that nodes ignore the clock of a sender that doesn't lead.
func TestClockOfFormerLeader(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		old := c.leader()
		pass(5 * time.Second)
		if _, err := old.replica.Voters().Transfer(context.Background(), ""); err != nil {
			t.Fatal(err)
		}
		c.until("another node leads", func() bool { return c.leader() != old })
		pass(5 * time.Second)
		stale := raftfsm.Clock{Time: time.Now().UnixNano(), Uptime: int64(day)}
		for _, n := range c.nodes {
			if n == old {
				continue
			}
			if _, err := (member{old.replica}).Ask(context.Background(), n.id, stale); err != nil {
				t.Fatal(err)
			}
			if up := time.Duration(n.replica.clock.Now().Uptime); up >= day {
				t.Errorf("the uptime of node %s jumped to %v", n.id, up)
			}
		}
	})
}

// TestLeaderChecksExpiry checks that the leader refuses an expired token, whatever the node that
// forwards the batch thinks.
func TestLeaderChecksExpiry(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		r := c.leader().replica
		token := access.Token{
			Name: "a", Expires: r.Clock().Time().Add(time.Second).UnixNano(), Rights: access.Rights{Publish: []string{"a"}},
		}
		if err := r.AsLeader().ChangeAccess(c.t.Context(), access.Change{Create: &token}); err != nil {
			t.Fatal(err)
		}
		p, _ := r.State().Access()
		by, result := new(p.ByCertificate("a").Credential()), make(chan error, 1)
		done := func(_ []raftfsm.Outcome, err error) { result <- err }
		for _, want := range []error{nil, ErrUnavailable} {
			r.SubmitLocal(c.t.Context(), by, batchOf(message.ProducerID{}, 0, "a", "x"), done)
			if err := <-result; !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			pass(time.Second)
		}
	})
}

func TestBatchWithoutPublisherIsRefused(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		result := make(chan error, 1)
		done := func(_ []raftfsm.Outcome, err error) { result <- err }
		c.leader().replica.SubmitLocal(c.t.Context(), nil, batchOf(message.ProducerID{}, 0, "a", "x"), done)
		if err := <-result; !errors.Is(err, ErrInvalid) {
			t.Errorf("got %v, want %v", err, ErrInvalid)
		}
	})
}
