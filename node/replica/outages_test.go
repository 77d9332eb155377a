package replica

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
)

// TestBackAfterOutage checks that a follower gets the new messages at once, however long it was down. The clock
// is that of the bubble.
func TestBackAfterOutage(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		for _, down := range []time.Duration{22 * time.Second, 27 * time.Second} {
			follower.stop()
			c.traffic(leader, 4)
			pass(down)
			follower.start()
			pass(time.Second)
			if got, want := follower.replica.State().End(), leader.replica.State().End(); got != want {
				t.Errorf("a second after an outage of %v, the follower is at seq %d of %d", down, got, want)
			}
		}
	})
}

// TestPassive checks that a node which may be a copy catches up, but completes no majority.
func TestPassive(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		leader, passive := c.leader(), c.follower()
		passive.stop()
		leader.mustPublish("a", "committed")
		third := c.follower()
		passive.unique = make(chan struct{})
		passive.start()
		pass(time.Second)
		if end, why := passive.replica.State().End(), passive.replica.Readiness().Text; end != 1 || why == "" {
			t.Errorf("the passive node is at seq %d, and its reason not to be ready is %q", end, why)
		}
		third.stop()
		published := make(chan error, 1)
		go func() {
			_, err := leader.publish(batchOf(message.ProducerID{}, 0, "a", "needs the passive node"))
			published <- err
		}()
		pass(time.Second)
		if leader.replica.State().End() != 1 {
			t.Error("the passive node has helped to commit")
		}
		leader.stop()
		<-published
		passive.stop()
		passive.start()
		third.start()
		pass(10 * time.Second)
		if id, _ := third.replica.Raft().Leader(); id != "" {
			t.Errorf("the passive node has helped to elect %s", id)
		}
		close(passive.unique)
		c.leader().mustPublish("a", "at last")
		c.sameEverywhere()
	})
}

// TestPassiveAlone checks that the copy of a cluster's only node doesn't elect itself.
func TestPassiveAlone(t *testing.T) {
	inBubble(t, 1, nil, func(c *cluster) {
		n := c.leader()
		n.stop()
		n.unique = make(chan struct{})
		n.start()
		pass(10 * time.Second)
		if _, leads := n.replica.Raft().Leader(); leads {
			t.Error("the passive node leads")
		}
		close(n.unique)
		c.leader()
	})
}

// TestStoppingNodeRefusesAtOnce checks that a publisher needn't wait before it tries another node. The
// clock is that of the bubble.
func TestStoppingNodeRefusesAtOnce(t *testing.T) {
	inBubble(t, 3, nil, func(c *cluster) {
		n := c.follower()
		n.cancel()
		synctest.Wait()
		begin := time.Now()
		if _, err := n.publish(batchOf(message.ProducerID{}, 0, "a", "x")); !errors.Is(err, ErrUnavailable) ||
			time.Since(begin) > 0 {
			t.Errorf("got %v after %v", err, time.Since(begin))
		}
	})
}
