package replica

import (
	"testing"
	"time"
)

// WithColdHistory runs a test on a replica whose oldest messages are only in the object store, and whose caches are
// empty. It serves the tests that import packages above this one.
func WithColdHistory(t *testing.T, test func(*testing.T, *Replica)) {
	inBubble(t, 1, tiering, func(c *cluster) {
		store, n := newBucket(), c.nodes[0]
		c.traffic(n, 4)
		c.useStore(store)
		c.evicted(n)
		n.restartWith(store, n.settings.LocalHistory)
		pass(time.Second)
		test(c.t, n.replica)
	})
}
