package replica

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
)

func (n *testNode) subscribe(q subscription.Request) (*subscription.Subscription, error) {
	return n.replica.Stream().Subscribe(context.Background(), q)
}

// TestSubscribeRefused checks the errors of subscriptions with a bad start.
func TestSubscribeRefused(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		leader.mustPublish("a", "1", "2", "3")
		c.until("it has arrived", func() bool { return follower.replica.State().End() == 3 })

		for _, filters := range [][]string{nil, {""}, {"a//b"}, {"a/**/b"}, {"a", "b/"}} {
			if _, err := leader.subscribe(subscription.Request{Filters: filters}); !errors.Is(err, ErrInvalid) {
				t.Errorf("filters %q: %v", filters, err)
			}
		}
		all := []string{"**"}
		if _, err := leader.subscribe(subscription.Request{Filters: all, Cluster: raftfsm.ClusterID{1}}); !errors.Is(err,
			subscription.ErrOtherCluster) {
			t.Errorf("another cluster: got %v", err)
		}
		if s, err := leader.subscribe(subscription.Request{
			Filters: all, Cluster: leader.replica.State().Cluster(), After: 3,
		}); err != nil {
			t.Errorf("the end of the stream: got %v", err)
		} else {
			s.Close()
		}
		for _, n := range c.nodes {
			start := time.Now()
			_, err := n.subscribe(subscription.Request{Filters: all, After: 4})
			var beyond *subscription.BeyondEndError
			if !errors.As(err, &beyond) || beyond.After != 4 || beyond.End != 3 {
				t.Errorf("%s, beyond the end: got %v", n.id, err)
			}
			if d := time.Since(start); d >= arrivalWait {
				t.Errorf("%s answered after %v", n.id, d)
			}
		}
	})
}

// TestSubscribeArrives checks that a follower waits a moment for a start that it lacks.
func TestSubscribeArrives(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		follower.isolate()
		leader.mustPublish("a", "1", "2", "3")
		go func() {
			pass(arrivalWait / 2)
			follower.connect()
		}()
		s, err := follower.subscribe(subscription.Request{Filters: []string{"a"}, After: 2, UntilTip: true})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if s.After != 2 || s.Until != 3 || s.Oldest != 1 {
			t.Errorf("after %d, until %d, oldest %d", s.After, s.Until, s.Oldest)
		}
		c.until("it has arrived", func() bool { return follower.replica.State().End() == 3 })
		follower.isolate()
		leader.mustPublish("a", "4")
		start := time.Now()
		if _, err := follower.subscribe(subscription.Request{Filters: []string{"a"}, After: 4}); !errors.Is(err,
			ErrUnavailable) || time.Since(start) < arrivalWait {
			t.Errorf("%v after %v", err, time.Since(start))
		}
	})
}

// TestUntil checks that a subscription until the tip ends exactly there.
func TestUntil(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		n.mustPublish("a", "1", "2", "3")
		s, err := n.subscribe(subscription.Request{Filters: []string{"**"}, UntilTip: true})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		n.mustPublish("a", "4", "5")
		b, p, err := s.Next(context.Background(), nil, 1<<20)
		if err != nil || p.Count != 3 || p.Scanned != 3 || s.Position() != 3 {
			t.Fatalf("%+v, position %d, %v", p, s.Position(), err)
		}
		for last := uint64(0); len(b) > 0; {
			r, rest, _ := message.Split(b)
			if r.Seq() != last+1 || r.Seq() > 3 {
				t.Errorf("seq %d after %d", r.Seq(), last)
			}
			last, b = r.Seq(), rest
		}
		if err := s.Wait(context.Background()); err != nil {
			t.Error(err)
		}
		if _, p, err := s.Next(context.Background(), nil, 1<<20); !errors.Is(err, io.EOF) || p.Scanned != 3 {
			t.Errorf("%+v, %v", p, err)
		}
	})
}

// TestLive checks that a live subscription waits for the next message, and that one can start at a time.
func TestLive(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		n.mustPublish("a/b", "old")
		pass(time.Minute)
		middle := time.Now().UnixNano()
		pass(time.Minute)
		live, err := n.subscribe(subscription.Request{Filters: []string{"a/**"}, FromTip: true})
		if err != nil {
			t.Fatal(err)
		}
		defer live.Close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := live.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without messages: got %v", err)
		}
		go func() {
			pass(time.Minute)
			n.mustPublish("a/b", "new")
		}()
		if err := live.Wait(context.Background()); err != nil {
			t.Fatal(err)
		}
		if _, p, err := live.Next(context.Background(), nil, 1<<20); p.Count != 1 || err != nil {
			t.Errorf("%+v, %v", p, err)
		}
		s, err := n.subscribe(subscription.Request{Filters: []string{"**"}, FromTime: middle})
		if err != nil || s.After != 1 {
			t.Fatalf("from a time: got %+v, %v", s, err)
		}
		s.Close()
	})
}

// TestClusterEnd checks that each node knows what the cluster has acknowledged, and that a subscription that
// depends on it is right or refused.
func TestClusterEnd(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		follower.isolate()
		leader.mustPublish("a", "1", "2", "3")
		if follower.replica.State().End() != 0 {
			t.Fatal("the follower doesn't lag")
		}
		if now, err := follower.replica.ClusterEnd(context.Background()); now != 3 || err != nil {
			t.Errorf("the end on a follower that lags: got %d, %v", now, err)
		}
		s, err := follower.subscribe(subscription.Request{Filters: []string{"**"}, UntilTip: true})
		if err != nil || s.Until != 3 {
			t.Fatalf("until the tip: got %+v, %v", s, err)
		}
		s.Close()
		if s, err := follower.subscribe(subscription.Request{Filters: []string{"**"}, FromTip: true}); !errors.Is(err,
			ErrUnavailable) {
			t.Errorf("from a tip that doesn't arrive: got %+v, %v", s, err)
		}
		follower.connect()
		if s, err = follower.subscribe(subscription.Request{Filters: []string{"**"}, FromTip: true}); err != nil ||
			s.After != 3 {
			t.Fatalf("from the tip: got %+v, %v", s, err)
		}
		s.Close()
	})
}

// TestClusterEndWithoutLeader checks that a leader that may have been replaced, and a follower without a leader,
// don't return the end that they know.
func TestClusterEndWithoutLeader(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		old, follower := c.leader(), c.follower()
		old.mustPublish("a", "1")
		c.until("it has arrived", func() bool { return follower.replica.State().End() == 1 })
		old.isolate()
		for _, n := range []*testNode{old, follower} {
			if now, err := n.replica.ClusterEnd(context.Background()); !errors.Is(err, ErrUnavailable) {
				t.Errorf("%s: got %d, %v", n.id, now, err)
			}
		}
	})
}
