package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/node/consensus"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// TestPublish checks that each node takes batches, and that all deliver the same.
func TestPublish(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		outcomes, err := leader.publish(batchOf(message.ProducerID{}, 0, "a/b", "one", "two"))
		if err != nil || len(outcomes) != 1 ||
			outcomes[0] != (raftfsm.Outcome{Kind: raftfsm.Stored, Seq: 1, AtomicBatches: 2}) {
			t.Fatal(outcomes, err)
		}
		if outcomes, err = follower.publish(batchOf(message.ProducerID{}, 0, "a/c", "three")); err != nil ||
			outcomes[0].Seq != 3 {
			t.Fatal(outcomes, err)
		}
		got := strings.Join(c.sameEverywhere(), "; ")
		if want := "1 a/b one; 2 a/b two; 3 a/c three"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if got := follower.read(0, "a/c"); len(got) != 1 || got[0] != "3 a/c three" {
			t.Errorf("with a filter: got %q", got)
		}
	})
}

// TestFollowersLearnAtOnce publishes single messages. Each must arrive at the followers before Raft's next regular
// request, which comes after commitTimeout or later.
func TestFollowersLearnAtOnce(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		c.follower()
		pass(time.Second)
		for i := range 20 {
			c.leader().mustPublish("a", "x")
			pass(time.Millisecond)
			for _, n := range c.nodes {
				if end := n.replica.State().End(); end != uint64(i+1) {
					t.Errorf("%s has %d messages, want %d", n.id, end, i+1)
				}
			}
			pass(time.Duration(i) * 7 * time.Millisecond)
		}
	})
}

// TestGroupCommit checks that publishers share the syncs of the log. One that waits for each acknowledgement needs two
// syncs per message: first on the leader, then on the followers. With 16 publishers it may be three and a half.
func TestGroupCommit(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		const publishers, messages, limit = 16, 50, 7 * syncTime / 2
		leader := c.leader()
		start := time.Now()
		var all sync.WaitGroup
		for p := range publishers {
			all.Go(func() {
				pass(time.Duration(p) * 37 * time.Microsecond)
				for range messages {
					leader.mustPublish("a", "x")
				}
			})
		}
		all.Wait()
		if each := time.Since(start) / messages; each > limit {
			t.Errorf("a message takes %v, want at most %v", each, limit)
		}
	})
}

// TestRefused checks which batches are refused before they are proposed.
func TestRefused(t *testing.T) {
	inBubble(t, 1, func(s *Settings) { s.PayloadLimit = 10 }, func(c *cluster) {
		n := c.leader()
		damaged := batchOf(message.ProducerID{}, 0, "a", "x")
		damaged[len(damaged)-1] ^= 1
		for name, b := range map[string][]byte{
			"empty":       nil,
			"garbage":     []byte("GET / HTTP/1.1\r\n\r\n with some more bytes behind"),
			"damaged":     damaged,
			"bad topic":   batchOf(message.ProducerID{}, 0, "a//b", "x"),
			"star topic":  batchOf(message.ProducerID{}, 0, "a/*", "x"),
			"big payload": batchOf(message.ProducerID{}, 0, "a", "12345678901"),
		} {
			if o, err := n.publish(b); !errors.Is(err, ErrInvalid) {
				t.Errorf("%s: %v, %v", name, o, err)
			}
		}
		if end := n.replica.State().End(); end != 0 {
			t.Errorf("refused batches left %d messages", end)
		}
		n.mustPublish("a", "1234567890")
	})
}

// TestOrder checks that the batches of one caller are stored and answered in order, on the leader and through a
// follower, with a small queue.
func TestOrder(t *testing.T) {
	inBubble(t, 3, func(s *Settings) { s.QueueBytes = 1 << 10 }, func(c *cluster) {
		for _, n := range []*testNode{c.leader(), c.follower()} {
			const batches = 500
			done := make(chan uint64, batches)
			for i := range batches {
				n.replica.Submit(context.Background(), Root, batchOf(message.ProducerID{}, 0, string(n.id), fmt.Sprint(i)),
					func(o []raftfsm.Outcome, err error) {
						if err != nil {
							t.Error(err)
							o = make([]raftfsm.Outcome, 1)
						}
						done <- o[0].Seq
					})
			}
			last := uint64(0)
			for range batches {
				if seq := <-done; seq <= last {
					t.Fatalf("answered with seq %d after %d", seq, last)
				} else {
					last = seq
				}
			}
		}
		c.sameEverywhere()
	})
}

// TestLeaderLost checks that a producer that retries loses and repeats nothing when two leaders are lost.
func TestLeaderLost(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		producer := message.ProducerID{1}
		const atomicBatches = 300
		for number := uint64(1); number <= atomicBatches; {
			n := c.nodes[number%3]
			outcomes, err := n.publish(batchOf(producer, number, "a/b", fmt.Sprint(number)))
			switch {
			case err == nil && (outcomes[0].Kind == raftfsm.Stored || outcomes[0].Kind == raftfsm.Duplicate):
				number++
			case errors.Is(err, ErrUnavailable), errors.Is(err, ErrUnknown):
				pass(50 * time.Millisecond)
			default:
				t.Fatal(number, outcomes, err)
			}
			if number == 100 || number == 200 {
				leader := c.leader()
				leader.isolate()
				go func() {
					pass(3 * time.Second)
					leader.connect()
				}()
			}
		}
		pass(5 * time.Second)
		got := c.sameEverywhere()
		if len(got) != atomicBatches {
			t.Fatalf("%d messages, want %d", len(got), atomicBatches)
		}
		for i, line := range got {
			if want := fmt.Sprintf("%d a/b %d", i+1, i+1); line != want {
				t.Fatalf("message %d is %q, want %q", i, line, want)
			}
		}
	})
}

// TestCutOff checks the errors of a leader that is cut off: ErrUnknown for what is in flight, then ErrUnavailable.
func TestCutOff(t *testing.T) {
	inBubble(t, 3, func(s *Settings) { s.QueueBytes = 4 << 10 }, func(c *cluster) {
		old := c.leader()
		old.isolate()
		if _, err := old.publish(batchOf(message.ProducerID{}, 0, "a", "x")); !errors.Is(err, ErrUnknown) {
			t.Errorf("in flight while the leader is cut off: got %v", err)
		}
		if _, err := old.publish(batchOf(message.ProducerID{}, 0, "a", "x")); !errors.Is(err, ErrUnavailable) {
			t.Errorf("without a leader: %v", err)
		}
		old.connect()
		c.until("the old leader knows who leads, itself perhaps", func() bool {
			id, _ := old.replica.Raft().Leader()
			return id == c.leader().id
		})
		pass(2 * time.Second) // it may have brought a higher term, and with it another election
		c.leader().mustPublish("a", "y")

		leader := c.leader()
		leader.isolate()
		big := batchOf(message.ProducerID{}, 0, "a", strings.Repeat("x", 3000))
		answered := make(chan error, 2)
		leader.replica.Submit(context.Background(), Root, big, func(_ []raftfsm.Outcome, err error) { answered <- err })
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
		defer cancel()
		leader.replica.Submit(ctx, Root, big, func(_ []raftfsm.Outcome, err error) { answered <- err })
		if err := <-answered; !errors.Is(err, ErrUnavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a full queue: got %v", err)
		}
		if err := <-answered; !errors.Is(err, ErrUnknown) {
			t.Errorf("the batch that filled it: got %v", err)
		}
		leader.connect()
	})
}

// TestRestart checks that nodes continue after a restart, with and without a snapshot.
func TestRestart(t *testing.T) {
	small := func(s *Settings) {
		s.SnapshotBytes = 32 << 10
		s.Raft = consensus.DefaultConfig()
		s.Raft.TrailingLogs = 4
	}
	inBubble(t, 3, small, func(c *cluster) {
		fill := func(from int) {
			for i := range 100 {
				c.leader().mustPublish(fmt.Sprintf("t/%d", i%7), fmt.Sprintf("%d %s", from+i, strings.Repeat("x", 500)))
			}
			pass(2 * snapshotCheck)
		}
		fill(0)
		for round := range 3 {
			n := c.nodes[round]
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			fill(1000 * (round + 1))
			n.start()
		}
		c.sameEverywhere()
		for _, n := range c.nodes {
			if err := n.stop(); err != nil {
				t.Error(err)
			}
		}
		for _, n := range c.nodes {
			if list, _ := n.snaps.List(); len(list) == 0 {
				t.Errorf("%s has no snapshot", n.id)
			}
			n.start()
		}
		c.leader()
		if got := c.sameEverywhere(); len(got) != 400 {
			t.Errorf("%d messages, want 400", len(got))
		}
		for _, n := range c.nodes {
			c.until(fmt.Sprintf("the tip of %s is filled", n.id), func() bool { return n.replica.tip.First() == 1 })
		}
		c.sameEverywhere()
	})
}

// TestFetch checks that a follower that got a snapshot fetches the data files.
func TestFetch(t *testing.T) {
	inBubble(t, 3, func(s *Settings) {
		s.SnapshotBytes = 32 << 10
		s.Raft = consensus.DefaultConfig()
		s.Raft.TrailingLogs = 1
	}, func(c *cluster) {
		away := c.follower()
		away.isolate()
		for i := range 300 {
			c.leader().mustPublish(fmt.Sprintf("t/%d", i%5), strings.Repeat("y", 600))
		}
		pass(3 * snapshotCheck)
		for _, n := range c.nodes {
			if n != away && n.replica.Status().History.Files == 0 {
				t.Fatalf("%s has no files", n.id)
			}
		}
		// What TrailingLogs leaves is as large as trailingMin; cut it by hand.
		leader := c.leader()
		leader.mustPublish("t/1", "z")
		if err := leader.replica.raft.Snapshot(1); err != nil {
			t.Fatal(err)
		}
		away.connect()
		c.until("the follower has the stream", func() bool {
			return away.replica.State().End() == leader.replica.State().End()
		})
		c.until("the follower has the files", func() bool { return away.replica.Status().History.Missing == 0 })
		fetched := int64(0)
		for _, n := range c.nodes {
			fetched += n.fetched.Load()
		}
		if fetched == 0 {
			t.Error("no file was fetched: the follower was not sent a snapshot")
		}
		c.sameEverywhere()
	})
}

// TestGraceful checks that a leader that stops hands over faster than an election.
func TestGraceful(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		start := time.Now()
		if err := leader.stop(); err != nil {
			t.Fatal(err)
		}
		// The follower may not have heard of the new leader: then nothing is stored.
		c.until("it is published", func() bool {
			_, err := follower.publish(batchOf(message.ProducerID{}, 0, "a", "x"))
			if err != nil && !errors.Is(err, ErrUnavailable) {
				t.Error(err)
			}
			return err == nil
		})
		if d := time.Since(start); d > 250*time.Millisecond {
			t.Errorf("a planned change of leader took %v", d)
		}
	})
}

// TestSingle checks a cluster of one node.
func TestSingle(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		n.mustPublish("a", "x")
		if err := n.stop(); err != nil {
			t.Fatal(err)
		}
		n.start()
		c.leader().mustPublish("a", "y")
		if got := c.sameEverywhere(); len(got) != 2 {
			t.Errorf("%q", got)
		}
	})
}

// TestProducer checks that only the leader knows the last number of a producer, and that it is current.
func TestProducer(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		producer := message.ProducerID{7}
		leader, follower := c.leader(), c.follower()
		if _, err := follower.publish(batchOf(producer, 1, "a", "x", "y")); err != nil {
			t.Fatal(err)
		}
		if last, err := leader.replica.AsLeader().Producer(context.Background(), producer); last.Last != 2 || err != nil {
			t.Errorf("%d, %v", last, err)
		}
		if last, err := leader.replica.AsLeader().Producer(context.Background(), message.ProducerID{8}); last.Last != 0 ||
			err != nil {
			t.Errorf("unknown: %d, %v", last, err)
		}
		if _, err := follower.replica.AsLeader().Producer(context.Background(), producer); !errors.Is(err, ErrNotLeader) {
			t.Errorf("on a follower: got %v", err)
		}
		if _, err := follower.publishLocal(batchOf(producer, 3, "a", "z")); !errors.Is(err, ErrNotLeader) {
			t.Errorf("forwarded twice: got %v", err)
		}
	})
}

func (n *testNode) publishLocal(batch []byte) (out []raftfsm.Outcome, err error) {
	done := make(chan struct{})
	n.replica.SubmitLocal(context.Background(), Root, batch, func(o []raftfsm.Outcome, e error) {
		out, err = o, e
		close(done)
	})
	<-done
	return out, err
}

// TestConflictingBootstrap checks that a node with a log can't be bootstrapped again.
func TestConflictingBootstrap(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		if err := c.nodes[0].replica.Raft().Bootstrap(c.configuration()); !errors.Is(err, raft.ErrCantBootstrap) {
			t.Error(err)
		}
	})
}
