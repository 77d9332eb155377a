package replica

import (
	"errors"
	"syscall"
	"testing"
	"time"

	"chorale/internal/message"
)

// TestFollowersSyncWithLeader stalls the leader's sync. The followers must get the entry meanwhile, and the publisher
// must wait. If the sync then fails, the publisher must not be told that nothing was stored.
func TestFollowersSyncWithLeader(t *testing.T) {
	for syncErr, want := range map[error]error{nil: nil, syscall.ENOSPC: ErrUnknown} {
		inBubble(t, 3, nil, func(c *cluster) {
			c.pass(time.Minute)
			leader := c.leader()
			leader.mustPublish("a", "first")
			before, _ := leader.store.LastIndex()
			sync, result := make(chan error), make(chan error, 1)
			leader.nextSync.Store(&sync)
			go func() {
				_, err := leader.publish(batchOf(message.ProducerID{}, 0, "a", "second"))
				result <- err
			}()
			c.pass(10 * syncTime)
			for _, n := range c.nodes {
				if last, _ := n.store.LastIndex(); (last > before) != (n != leader) || len(result) > 0 {
					t.Errorf("during the sync of entry %d, %s has entry %d, and there are %d results",
						before+1, n.id, last, len(result))
				}
			}
			sync <- syncErr
			if err := <-result; !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			c.pass(time.Minute)
			for _, n := range c.nodes {
				if got := n.read(0, "**"); len(got) != 2 {
					t.Errorf("%s delivers %q, want both messages", n.id, got)
				}
			}
		})
	}
}
