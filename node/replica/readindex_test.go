package replica

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/wait"
	"chorale/node/consensus"

	"github.com/hashicorp/raft"
)

const roundTrip = readIndexDelay / 10

// countingLeader answers each request with its number, after a round trip. The node "silent" never answers.
type countingLeader struct {
	Peers
	asked atomic.Uint64
}

func (l *countingLeader) LeaderEnd(
	ctx context.Context, id raft.ServerID, _ EndRequest,
) (end, deletion, index uint64, err error) {
	number := l.asked.Add(1)
	if id == "silent" {
		<-ctx.Done()
	}
	wait.Sleep(ctx, roundTrip)
	return number, 0, 0, ctx.Err()
}

func noTermReport() consensus.TermReport { return consensus.TermReport{} }

// TestReadsShareLaterReadIndexRequests starts ten reads per round trip. Each follows a read that gives up.
func TestReadsShareLaterReadIndexRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := new(countingLeader)
		rs := &readIndexRequests{life: t.Context(), peers: leader, termReport: noTermReport}
		canceled, cancel := context.WithCancel(t.Context())
		cancel()

		var reads sync.WaitGroup
		for range 100 {
			reads.Go(func() {
				if _, err := rs.ask(canceled, "a", 0); !errors.Is(err, context.Canceled) {
					t.Errorf("a canceled read got %v", err)
				}
				before := leader.asked.Load()
				if answer, err := rs.ask(t.Context(), "a", 0); err != nil || answer.end <= before {
					t.Errorf("a read that began after request %d got answer %d, %v", before, answer.end, err)
				}
			})
			pass(roundTrip / 10)
		}
		reads.Wait()

		if asked := leader.asked.Load(); asked > 11 {
			t.Errorf("%d requests were sent in ten round trips", asked)
		}
	})
}

// TestReadIndexRequestToNewLeader checks that a read doesn't depend on the sent and unsent requests to the old leader.
func TestReadIndexRequestToNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rs := &readIndexRequests{life: t.Context(), peers: new(countingLeader), termReport: noTermReport}
		for range 2 {
			rs.join("silent", 0)
			synctest.Wait()
		}

		ctx, cancel := context.WithTimeout(t.Context(), 2*readIndexDelay)
		defer cancel()
		if _, err := rs.ask(ctx, "a", 0); err != nil {
			t.Error(err)
		}
	})
}

// TestReplacedProcessConfirmsNoRead asks a leader that is cut off, so only the term report can confirm the read.
func TestReplacedProcessConfirmsNoRead(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader := c.leader()
		pass(time.Second)
		q := EndRequest{TermReport: c.follower().replica.raft.TermReport()}
		leader.isolate()

		_, err := leader.replica.AsLeader().End(c.t.Context(), q)
		c.succeeds(err)

		q.TermReport.StartID++
		if _, err := leader.replica.AsLeader().End(c.t.Context(), q); !errors.Is(err, ErrUnavailable) {
			c.t.Errorf("with another start ID: got %v, want %v", err, ErrUnavailable)
		}
	})
}

// TestOnlyVoterReadsWithoutTheLog checks that a read neither writes an entry, nor waits for one that is being written.
func TestOnlyVoterReadsWithoutTheLog(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		n.mustPublish("a", "1")

		var publisher sync.WaitGroup
		synced := make(chan error)
		n.nextSync.Store(&synced)
		publisher.Go(func() { n.mustPublish("a", "2") })
		pass(10 * syncTime)

		if end, err := n.replica.ClusterEnd(c.t.Context()); end != 1 || err != nil {
			c.t.Errorf("got %d, %v, want 1", end, err)
		}
		close(synced)
		publisher.Wait()
	})
}

// TestOnlyVoterAwaitsCommitted checks that a read sees an entry which is committed, but not yet applied.
func TestOnlyVoterAwaitsCommitted(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		pass(time.Second)
		before := n.replica.raft.Progress().Last

		var clients sync.WaitGroup
		n.replica.raft.Pause(func() {
			clients.Go(func() { n.mustPublish("a", "1") })
			pass(10 * syncTime)
			clients.Go(func() {
				if end, err := n.replica.ClusterEnd(c.t.Context()); end != 1 || err != nil {
					c.t.Errorf("got %d, %v, want 1", end, err)
				}
			})
			synctest.Wait()
		})
		clients.Wait()

		if entries := n.replica.raft.Progress().Last - before; entries != 1 {
			c.t.Errorf("a publish and a read have written %d entries", entries)
		}
	})
}
