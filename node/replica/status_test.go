package replica

import (
	"context"
	"errors"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/node/consensus"
	"chorale/node/status"
)

// TestReplayProgress checks what a starting node says. A leader must never claim to wait for the leader.
func TestReplayProgress(t *testing.T) {
	const half = "catching up: 50 % of the log, applied index 903 of 906"
	for p, want := range map[replay]string{
		{from: 900, applied: 903, goal: 906}:                                 "waiting for a leader, and " + half,
		{from: 900, applied: 903, goal: 906, knowsLeader: true}:              half,
		{from: 900, applied: 903, goal: 906, knowsLeader: true, leads: true}: half,

		{applied: 6, goal: 6}:                                 "waiting for a leader",
		{applied: 6, goal: 6, knowsLeader: true}:              "waiting for the leader's newest messages",
		{applied: 6, goal: 6, knowsLeader: true, leads: true}: "taking over as the leader",
	} {
		if got := p.readiness().Text; got != want {
			t.Errorf("%+v: %q, want %q", p, got, want)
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
		if _, err := slow.replica.Snapshot(context.Background()); !errors.Is(err, ErrUnavailable) {
			t.Errorf("while the node lacks the message: got %v, want %v", err, ErrUnavailable)
		}
		sync <- nil
		state, err := slow.replica.Snapshot(context.Background())
		if err != nil || slow.replica.State().End() != c.leader().replica.State().End() {
			t.Fatalf("got %v at seq %d, want the state at seq %d",
				err, slow.replica.State().End(), c.leader().replica.State().End())
		}
		state.Release()
	})
}

// TestReadyUnderLoad restarts a follower while the log keeps growing. Whatever the entries contain, the follower must
// become ready, but not before it has the entries that it missed.
func TestReadyUnderLoad(t *testing.T) {
	smallCalls := func(s *Settings) {
		s.Raft = consensus.DefaultConfig()
		s.Raft.MaxAppendEntries = 16
	}
	for name, x := range map[string]struct {
		producer message.ProducerID // if set, all entries are retries, which store no message
		step     time.Duration      // of all clocks
		sync     time.Duration      // of the follower
	}{
		"a slow disk":                 {sync: 400 * time.Millisecond},
		"retries":                     {producer: message.ProducerID{1}},
		"timestamps that stand still": {step: -55 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, smallCalls, func(c *cluster) {
				leader, follower := c.leader(), c.follower()
				publish := func() {
					if _, err := leader.publish(batchOf(x.producer, 1, "a", "x")); err != nil {
						c.t.Fatal(err)
					}
				}
				publish()
				for _, n := range c.nodes {
					n.ahead.Store(int64(x.step))
				}
				pass(2 * catchUpLag)
				follower.stop()
				for range 100 {
					publish()
				}
				missed := leader.replica.Status().Applied
				follower.slowSync.Store(int64(x.sync))
				follower.start()
				for deadline := time.Now().Add(30 * time.Second); !follower.replica.CaughtUp(); pass(100 * time.Millisecond) {
					publish()
					if time.Now().After(deadline) {
						c.t.Fatalf("the follower isn't ready: %s", follower.replica.Readiness().Text)
					}
				}
				if got := follower.replica.Status().Applied; got < missed {
					c.t.Errorf("it is ready at index %d, but the log had %d entries at its start", got, missed)
				}
			})
		})
	}
}

// TestBlockers checks that what other parts report counts for the readiness, and that a node which only fails to
// reach the leader keeps serving.
func TestBlockers(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, r := c.leader(), c.follower().replica
		check := func(what string, serving, shown status.Reason) {
			t.Helper()
			if got := r.Readiness(); got.Reason != serving {
				t.Errorf("%s: the readiness is %+v, want reason %d", what, got, serving)
			}
			if got := r.Status().Readiness; got.Reason != shown {
				t.Errorf("%s: the status has %+v, want reason %d", what, got, shown)
			}
			if got := r.ReportHealth(HealthRequest{}).LeaderUnreached; got != (shown == status.LeaderUnreached) {
				t.Errorf("%s: the leader is told that it is unreached: %v", what, got)
			}
		}
		r.Blockers().SetJoining("waiting")
		check("joining", status.Joining, status.Joining)
		r.Blockers().SetJoining("")
		r.Blockers().SetLeaderUnreached("former", "timeout")
		check("a former leader is unreached", status.None, status.None)
		r.Blockers().SetLeaderUnreached(leader.id, "timeout")
		check("the leader is unreached", status.None, status.LeaderUnreached)
		r.Blockers().SetLeaderUnreached(leader.id, "")
		check("the leader is reached again", status.None, status.None)
	})
}
