package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
)

// missing returns the topics and filters that a read up to the tip reports as gone.
func (n *testNode) missing(q subscription.Request) string {
	n.c.t.Helper()
	q.UntilTip = true
	s, err := n.subscribe(q)
	for err == nil {
		_, _, err = s.Next(context.Background(), nil, 4<<10)
	}
	if err != io.EOF {
		n.c.t.Fatal(err)
	}
	defer s.Close()
	var names []string
	deleted, _ := s.Deleted()
	for _, d := range deleted {
		names = append(names, s.Topics().Name(d.Topic))
	}
	for _, f := range s.Forgotten() {
		names = append(names, f.Filter)
	}
	return strings.Join(names, " ")
}

func (n *testNode) delete(filter string) (seq uint64) {
	n.c.t.Helper()
	command := raftfsm.Delete{Filter: filter, AsOf: n.replica.State().End()}
	removed, err := n.replica.AsLeader().Delete(context.Background(), command)
	if err != nil {
		n.c.t.Fatal(err)
	}
	return removed.End
}

// TestExpiryNextToDeletion lets a trim point pass a deleted topic and its neighbour. Only the neighbour is a gap.
func TestExpiryNextToDeletion(t *testing.T) {
	inBubble(t, 1, func(s *Settings) { s.ForgetEvery = 10 * time.Second }, func(c *cluster) {
		n := c.leader()
		pass(2 * time.Second) // past the first round of forgetting
		n.mustPublish("a/deleted", "")
		n.mustPublish("a/expired", "")
		n.delete("a/deleted")
		c.rule(retention.Rule{Filter: "a/**", Age: 1})
		for range 10 {
			pass(3 * time.Second)
			if got := n.missing(subscription.Request{Filters: []string{"a/*"}}); got != "a/expired" {
				t.Fatalf("with %d topics, got gaps in %q", n.replica.Status().Topics, got)
			}
		}
	})
}

// TestMergedTombstonesSpareThoseWhoMissedNothing forgets more topics than the state keeps by name.
func TestMergedTombstonesSpareThoseWhoMissedNothing(t *testing.T) {
	inBubble(t, 1, func(s *Settings) { s.ForgetEvery = time.Second }, func(c *cluster) {
		const orders = retention.MaxTombstones + 100
		n := c.leader()
		n.mustPublish("o/steady/paid", "")
		var b message.Builder
		for i := range orders {
			b.Add(0, message.Entry{Topic: fmt.Sprint("o/", i, "/paid")})
		}
		if _, err := n.publish(b.Encode(nil, message.ProducerID{})); err != nil {
			t.Fatal(err)
		}
		pass(30 * time.Second)
		n.mustPublish("o/steady/paid", "")
		c.rule(retention.Rule{Filter: "o/**", Age: int64(20 * time.Second)})
		c.until("the orders are forgotten", func() bool { return n.replica.Status().Topics == 1 })
		for _, x := range []struct {
			filter string
			after  uint64
			want   string
		}{
			{"o/7/**", 1, "o/7/paid"},
			{"o/*/refunded", 1, ""},
			{"o/steady/paid", 1, ""},
			{"o/7/**", orders - 3000, ""},
			{"o/**", orders + 1, ""},
		} {
			if got := n.missing(subscription.Request{Filters: []string{x.filter}, After: x.after}); got != x.want {
				t.Errorf("%s after seq %d: got gaps in %.80q, want %q", x.filter, x.after, got, x.want)
			}
		}
	})
}

// TestStartByTimeAfterQuietSpell starts between expired messages, whose times have left the files, and the next one.
func TestStartByTimeAfterQuietSpell(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n, begin := c.leader(), time.Now()
		n.mustPublish("kept", "")
		n.mustPublish("brief", strings.Repeat("x", 1000), "")
		pass(20 * time.Second)
		quiet := time.Now()
		pass(time.Second)
		c.rule(retention.Rule{Filter: "brief", Age: 1})
		pass(2 * time.Second)
		c.traffic(n, 9)
		c.settled()
		if low, high, _, _ := n.replica.Stream().Source().History.SeekTimeBetween(quiet.UnixNano()); low == high {
			t.Fatal("the files still have the times")
		}
		for _, idle := range []time.Duration{0, 20 * time.Second} {
			pass(idle)
			for from, want := range map[time.Time]string{begin: "brief", quiet: ""} {
				q := subscription.Request{Filters: []string{"brief/**"}, FromTime: from.UnixNano()}
				if got := n.missing(q); got != want {
					t.Errorf("from %v, idle for %v: got gaps in %q, want %q", from.Sub(begin), idle, got, want)
				}
			}
		}
	})
}

// TestSameDateAmongRemovedMessages: the seqs of removed messages around midnight don't show that one was stored at
// midnight.
func TestSameDateAmongRemovedMessages(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n := c.leader()
		midnight := time.Now().Truncate(15 * time.Minute).Add(15 * time.Minute) // in some time zone
		pass(time.Until(midnight) - time.Second)
		n.mustPublish("kept", "")
		n.mustPublish("brief", strings.Repeat("x", 1000), "")
		pass(2 * time.Second)
		n.mustPublish("brief", "")

		c.rule(retention.Rule{Filter: "brief", Age: 1})
		pass(2 * time.Second)
		c.traffic(n, 9)
		c.settled()
		if low, high, _, _ := n.replica.Stream().Source().History.SeekTimeBetween(midnight.UnixNano()); low == high {
			t.Fatal("the files still have the times")
		}

		at := &subscription.Moment{Time: &midnight}
		for name, q := range map[string]subscription.Request{
			"read": {FromTime: midnight.UnixNano(), End: at},
			"diff": {FromLatest: true, Since: at, End: at},
		} {
			q.Filters, q.Now = []string{"kept"}, time.Now()
			s, err := n.replica.Stream().Subscribe(context.Background(), q)
			if err == nil {
				s.Close()
			}
			if err == nil || !strings.Contains(err.Error(), "A date means 00:00") {
				t.Errorf("%s: got the error %v", name, err)
			}
		}
	})
}

// TestStartByTimeInExpiredFiles starts between the times of topics whose files are deleted.
func TestStartByTimeInExpiredFiles(t *testing.T) {
	inBubble(t, 1, compacting, func(c *cluster) {
		n, names := c.leader(), []string{"t/a", "t/b", "t/c"}
		var times []time.Time
		for _, name := range names {
			times = append(times, time.Now())
			n.mustPublish(name, "")
			pass(5 * time.Second)
		}
		times = append(times, time.Now())
		c.traffic(n, 9)
		c.retain(raftfsm.Retention{Bytes: 1})
		c.until("the topics have expired", func() bool { return n.replica.history.Oldest() > 3 })
		for _, idle := range []time.Duration{0, 20 * time.Second} {
			pass(idle)
			for i, from := range times {
				q := subscription.Request{Filters: []string{"t/*"}, FromTime: from.UnixNano()}
				if got, want := n.missing(q), strings.Join(names[i:], " "); got != want {
					t.Errorf("from %v, idle for %v: got gaps in %q, want %q", from.Sub(times[0]), idle, got, want)
				}
			}
		}
	})
}

// TestNodeWithoutTheDeletionRefusesThePosition fails over in the middle of a topic that the first node has left out.
func TestNodeWithoutTheDeletionRefusesThePosition(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, behind := c.leader(), c.follower()
		leader.mustPublish("a", "1", "2")
		c.sameEverywhere()
		behind.isolate()
		q := subscription.Request{Filters: []string{"a"}, After: 1, LastDeletion: leader.delete("a")}
		if _, err := behind.subscribe(q); !errors.Is(err, ErrUnavailable) {
			t.Errorf("got %v, want %v", err, ErrUnavailable)
		}
	})
}

// TestNodeThatIsBehindListsNoTrimPoints has a follower that has all messages, but not the last command.
func TestNodeThatIsBehindListsNoTrimPoints(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, behind := c.leader(), c.follower()
		leader.mustPublish("a", "1")
		q := subscription.Request{Filters: []string{"a"}, After: 1, AllTrimPoints: true}
		s, err := behind.subscribe(q)
		if err != nil {
			t.Fatal(err)
		}
		s.Close()
		behind.isolate()
		c.rule(retention.Rule{Filter: "a", Age: 1})
		if _, err := behind.subscribe(q); !errors.Is(err, ErrUnavailable) {
			t.Errorf("got %v, want %v", err, ErrUnavailable)
		}
	})
}
