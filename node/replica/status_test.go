package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"chorale/message"
)

// TestReplayProgress: a node that has applied the whole log doesn't claim to be at 100 %.
func TestReplayProgress(t *testing.T) {
	for applied, want := range map[uint64]string{
		3: "catching up: 50 % of the log, applied index 3, committed 6",
		6: "waiting for the leader's newest messages",
	} {
		if got := replayProgress(applied, 6); got != want {
			t.Errorf("applied %d of 6: %q, want %q", applied, got, want)
		}
	}
}

// TestStateOfLaggingNode checks that a backup doesn't lack messages that were acknowledged before it began.
func TestStateOfLaggingNode(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		c.pass(time.Minute)
		slow, sync := c.follower(), make(chan error)
		slow.nextSync.Store(&sync)
		c.leader().mustPublish("a", "acknowledged")
		if _, err := slow.replica.State(context.Background()); !errors.Is(err, ErrUnavailable) {
			t.Errorf("while the node lacks the message: got %v, want %v", err, ErrUnavailable)
		}
		sync <- nil
		state, err := slow.replica.State(context.Background())
		if err != nil || slow.replica.End() != c.leader().replica.End() {
			t.Fatalf("got %v at seq %d, want the state at seq %d", err, slow.replica.End(), c.leader().replica.End())
		}
		state.Release()
	})
}

// TestReadyWithoutNewMessages restarts a slow follower while the log grows by entries that store no message. The follower must
// become ready, but not before it has the entries that it missed.
func TestReadyWithoutNewMessages(t *testing.T) {
	smallCalls := func(s *Settings) {
		s.Raft = RaftConfig()
		s.Raft.MaxAppendEntries = 4
	}
	inBubble(t, 3, smallCalls, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		repeat := func() {
			if _, err := leader.publish(batchOf(message.ProducerID{1}, 1, "a", "x")); err != nil {
				t.Fatal(err)
			}
		}
		repeat()
		pass(2 * freshAge)
		follower.stop()
		for range 100 {
			repeat()
		}
		missed := leader.replica.Status().Applied
		follower.slowSync.Store(int64(quietTime / 6))
		follower.start()
		c.until("the follower is ready", func() bool {
			repeat()
			pass(quietTime / 6)
			return follower.replica.CaughtUp()
		})
		if got := follower.replica.Status().Applied; got < missed {
			t.Errorf("it is ready at index %d, but the log had %d entries at its start", got, missed)
		}
	})
}
