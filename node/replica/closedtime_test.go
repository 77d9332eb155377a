package replica

import (
	"context"
	"sync"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/node/recovery/subscription"
)

// seqAt returns the seq at which a read until a time ends.
func (n *testNode) seqAt(at time.Time) uint64 {
	sub, err := n.replica.Stream().Subscribe(context.Background(), subscription.Request{
		Filters: []string{"**"}, End: &subscription.Moment{Time: &at}, Now: n.replica.Clock().Time(),
	})
	if err != nil {
		n.c.t.Errorf("read until %v on %s: %v", at, n.id, err)
		return 0
	}
	defer sub.Close()
	return sub.Until
}

// onLeaderAndFollower runs a test twice, in a cluster that has one message.
func onLeaderAndFollower(t *testing.T, test func(c *cluster, reader *testNode)) {
	for name, choose := range map[string]func(*cluster) *testNode{
		"leader": (*cluster).leader, "follower": (*cluster).follower,
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, nil, func(c *cluster) {
				c.leader().mustPublish("a", "1")
				pass(time.Second)
				test(c, choose(c))
			})
		})
	}
}

// TestReadUntilTimeAwaitsEntryInFlight reads while a message has its time, but isn't committed.
func TestReadUntilTimeAwaitsEntryInFlight(t *testing.T) {
	onLeaderAndFollower(t, func(c *cluster, reader *testNode) {
		for _, n := range c.nodes {
			n.slowSync.Store(int64(20 * time.Millisecond))
		}
		var publisher sync.WaitGroup
		defer publisher.Wait()
		publisher.Go(func() { c.leader().mustPublish("a", "2") })

		pass(time.Millisecond)
		must.Equal(c.t, reader.seqAt(time.Now()), 2)
	})
}

// TestReadOfThePastAwaitsEntryInFlight does the same for a time that the leader closes without an entry.
func TestReadOfThePastAwaitsEntryInFlight(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		pass(time.Second)
		before := n.replica.raft.Progress().Last

		var clients sync.WaitGroup
		synced := make(chan error)
		n.nextSync.Store(&synced)
		clients.Go(func() { n.mustPublish("a", "1") })
		pass(time.Millisecond)
		n.ahead.Store(int64(time.Hour))
		pass(2 * time.Second)

		clients.Go(func() { must.Equal(c.t, n.seqAt(time.Now()), 1) })
		pass(time.Millisecond)
		close(synced)
		clients.Wait()
		must.Equal(c.t, n.replica.raft.Progress().Last-before, 1)
	})
}

func TestReadUntilTimeOfFastClient(t *testing.T) {
	onLeaderAndFollower(t, func(c *cluster, reader *testNode) {
		var publisher sync.WaitGroup
		defer publisher.Wait()
		publisher.Go(func() {
			pass(3 * time.Second)
			c.leader().mustPublish("a", "2")
		})
		must.Equal(c.t, reader.seqAt(time.Now().Add(4*time.Second)), 2)
	})
}

func TestClosedTimeBindsLeaderWithSlowClock(t *testing.T) {
	onLeaderAndFollower(t, func(c *cluster, reader *testNode) {
		at := time.Now()
		must.Equal(c.t, reader.seqAt(at), 1)

		for _, n := range c.nodes {
			n.ahead.Store(int64(-8 * time.Second))
		}
		c.succeeds(c.leader().stop())
		c.leader().mustPublish("a", "2")

		pass(10 * time.Second)
		must.Equal(c.t, c.leader().seqAt(at), 1)
	})
}

// TestWrongClosedTimeIsSetBack closes a time an hour ahead. That must neither pin the times of messages, nor keep later
// reads from closing theirs.
func TestWrongClosedTimeIsSetBack(t *testing.T) {
	onLeaderAndFollower(t, func(c *cluster, reader *testNode) {
		for _, ahead := range []time.Duration{time.Hour, 0} {
			for _, n := range c.nodes {
				n.ahead.Store(int64(ahead))
			}
			pass(2 * time.Second)
			before := c.leader().replica.raft.Progress().Last
			must.Equal(c.t, reader.seqAt(time.Now().Add(ahead)), 1)
			must.Equal(c.t, c.leader().replica.raft.Progress().Last-before, 1)
		}

		c.leader().mustPublish("a", "2")
		must.Equal(c.t, reader.seqAt(time.Now()), 2)
	})
}

// TestCloseTimeAfterClockWasSet reads on a node that hasn't learned the cluster's time, and whose wall clock was
// corrected after it started. It must not wait for the time by which that clock was behind.
func TestCloseTimeAfterClockWasSet(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		n := c.follower()
		for _, each := range c.nodes {
			c.succeeds(each.stop())
		}
		n.ahead.Store(int64(-time.Hour))
		n.start()
		n.ahead.Store(0)

		now := time.Now()
		if err := n.replica.CloseTime(context.Background(), now.UnixNano()); err == nil || time.Since(now) > time.Minute {
			t.Errorf("without a leader: got %v after %v", err, time.Since(now))
		}
	})
}

// TestStartsWriteNothing opens subscriptions on an idle cluster, at a time long before or after the present.
func TestStartsWriteNothing(t *testing.T) {
	onLeaderAndFollower(t, func(c *cluster, reader *testNode) {
		pass(2 * time.Minute)
		before := c.leader().replica.raft.Progress().Last
		for _, offset := range []time.Duration{-time.Minute, time.Minute} {
			q := subscription.Request{Filters: []string{"**"}, FromTime: time.Now().Add(offset).UnixNano()}
			sub := must.Get(reader.replica.Stream().Subscribe(context.Background(), q))
			must.Equal(c.t, sub.After, 1)
			sub.Close()
		}
		must.Equal(c.t, c.leader().replica.raft.Progress().Last, before)
	})
}

func TestEntriesOfReadsUntilTime(t *testing.T) {
	onLeaderAndFollower(t, func(c *cluster, reader *testNode) {
		entriesOf := func(reads int, age time.Duration) uint64 {
			before := c.leader().replica.raft.Progress().Last
			var readers sync.WaitGroup
			for range reads {
				readers.Go(func() { must.Equal(c.t, reader.seqAt(time.Now().Add(-age)), 1) })
				pass(syncTime / 1000)
			}
			readers.Wait()
			return c.leader().replica.raft.Progress().Last - before
		}

		pass(2 * time.Minute)
		must.Equal(c.t, entriesOf(10, time.Minute), 0)
		must.Equal(c.t, entriesOf(1, 0), 1)
		must.Equal(c.t, entriesOf(10, time.Second), 0)
		if entries := entriesOf(1000, 0); entries > 20 {
			c.t.Errorf("1,000 reads until now have written %d entries", entries)
		}
	})
}
