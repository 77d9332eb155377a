package replica

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"chorale/node/recovery/subscription"
	"chorale/raftfsm"
)

// TestStaleAfterRestart starts one of three nodes. It must serve what was committed but not the rest of its log, and
// later continue with the others without applying anything twice.
func TestStaleAfterRestart(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		n := c.leader()
		n.mustPublish("a", "1", "2")
		n.mustPublish("a", "3")
		n.commit = n.replica.fsm.View().Index
		n.mustPublish("a", "not known to be committed")
		want := c.sameEverywhere()
		for _, m := range c.nodes {
			if err := m.stop(); err != nil {
				t.Fatal(err)
			}
		}

		n.start()
		if n.replica.ServesStale() {
			t.Error("the node serves before it has applied its log")
		}
		pass(time.Minute)
		s, err := n.replica.Stream().Subscribe(context.Background(),
			subscription.Request{Filters: []string{"a"}, UntilTip: true, AllowStale: true})
		if err != nil || !n.replica.ServesStale() {
			t.Fatalf("the node doesn't serve: %v", err)
		}
		_, p, err := s.Next(context.Background(), nil, 1<<20)
		s.Close()
		if err != nil || p.Count != 3 || !s.Stale || s.Until != 3 {
			t.Errorf("got %d messages up to %d, stale %v, error %v", p.Count, s.Until, s.Stale, err)
		}
		if _, err := n.replica.Stream().Subscribe(context.Background(),
			subscription.Request{Filters: []string{"a"}, UntilTip: true}); !errors.Is(err, ErrUnavailable) {
			t.Errorf("without AllowStale: got %v", err)
		}
		if err := n.replica.raft.Snapshot(maxTrailing); err == nil {
			t.Error("the node takes a snapshot that is ahead of Raft")
		}

		for _, m := range c.nodes {
			if m != n {
				m.start()
			}
		}
		c.leader()
		if got := c.sameEverywhere(); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if err := n.replica.raft.Snapshot(maxTrailing); err != nil {
			t.Errorf("a snapshot after Raft has caught up: %v", err)
		}
	})
}

// TestStaleAfterBarriers restarts a node whose snapshot ends with barriers, and whose log starts after them.
func TestStaleAfterBarriers(t *testing.T) {
	inBubble(t, 2, nil, func(c *cluster) {
		n := c.leader()
		for range 3 {
			if err := n.replica.Raft().CommitBarrier(context.Background(), raftfsm.ForPurge); err != nil {
				t.Fatal(err)
			}
		}
		end := n.replica.raft.Progress().Last
		if err := errors.Join(n.replica.raft.Snapshot(maxTrailing), n.store.DeleteRange(1, end-1)); err != nil {
			t.Fatal(err)
		}
		n.mustPublish("a", "1")
		n.commit = n.replica.fsm.View().Index
		for _, m := range c.nodes {
			m.stop()
		}
		n.start()
		c.until("the node serves", n.replica.ServesStale)
	})
}
