package replica

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/node/status"
	"chorale/raftfsm"
)

func TestTopicLimitFollowsMemory(t *testing.T) {
	// The heaps are those of nodes with 512 MiB, 1 GiB and 2 GiB, and two extremes.
	for heapMiB, want := range map[int64]int64{1: 100_000, 268: 1e6, 537: 3e6, 1254: 8_400_000, 64 << 10: 1e7} {
		if got := (Settings{HeapBytes: heapMiB << 20}).genesis(); got.Settings.TopicLimit != want || got.Capacity != want {
			t.Errorf("a heap of %d MiB gives %+v, want %d topics", heapMiB, got, want)
		}
	}
}

func TestDeleteAtTopicLimit(t *testing.T) {
	inBubble(t, 3, func(s *Settings) { s.ForgetEvery, s.TopicsPerEntry = 24*time.Hour, 2 }, func(c *cluster) {
		const limit = 20
		n := c.leader()
		if err := n.replica.raft.Propose(c.t.Context(), raftfsm.Settings{TopicLimit: limit}); err != nil {
			c.t.Fatal(err)
		}
		isLimit := func(p status.Problem) bool { return p.Kind == status.KindTopicLimit }
		for i := range limit {
			if warns := slices.ContainsFunc(n.replica.Status().Problems, isLimit); warns != (i > 16) {
				c.t.Errorf("with %d topics, the warning is %v", i, warns)
			}
			n.mustPublish(fmt.Sprint("orders/", i), "")
		}

		start := time.Now()
		c.until("the first round of forgetting is over", func() bool { return time.Since(start) > 3*time.Second })
		before := n.replica.State().View().Index
		seq := n.delete("orders/**")
		if entries := n.replica.State().View().Index - before; seq != limit+1 || entries < limit/2 {
			c.t.Errorf("the deletion has seq %d, and took %d entries", seq, entries)
		}
		c.until("the orders are forgotten", func() bool { return n.replica.Status().Topics == 1 })
		n.mustPublish("orders/new", "")
	})
}
