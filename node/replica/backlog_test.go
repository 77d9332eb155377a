package replica

import (
	"strings"
	"testing"
	"time"

	"chorale/compactor"
	"chorale/internal/message"
)

// TestBackPressureIsEven checks that a batch waits equally long at each node, and that the leader doesn't delay
// forwarded batches. These share one stream, so their delays would add up.
func TestBackPressureIsEven(t *testing.T) {
	const rate, payload, pause = 4 << 20, 512 << 10, time.Second / 8
	inBubble(t, 3, nil, func(c *cluster) {
		leader, follower := c.leader(), c.follower()
		pass(time.Second)
		leader.replica.pressure.Set(compactor.Pressure{PublishRate: rate}) // compaction is off, so the value stays
		pass(time.Second)
		took := func(publish func([]byte) error) time.Duration {
			start := time.Now()
			if err := publish(batchOf(message.ProducerID{}, 0, "a", strings.Repeat("x", payload))); err != nil {
				t.Fatal(err)
			}
			return time.Since(start)
		}
		for _, n := range []*testNode{leader, follower} {
			if d := took(func(b []byte) error { _, err := n.publish(b); return err }); d < pause || d > pause*3/2 {
				t.Errorf("a batch at %s took %v, want %v", n.id, d, pause)
			}
		}
		if d := took(func(b []byte) error { _, err := leader.publishLocal(b); return err }); d > pause/2 {
			t.Errorf("the leader has delayed a forwarded batch by %v", d)
		}
	})
}
