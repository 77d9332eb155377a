package replica

import (
	"context"
	"testing"
	"time"

	"chorale/internal/retention"
	"chorale/raftfsm"
)

// TestPreview checks that a policy deletes what its preview said, and that a preview deletes nothing.
func TestPreview(t *testing.T) {
	for name, policy := range map[string]retention.Rule{
		"stream by bytes":  {Filter: "**", Bytes: 1},
		"stream by age":    {Filter: "**", Age: int64(3 * time.Minute)},
		"subtree by bytes": {Filter: "part0/**", Bytes: 3 << 10},
		"subtree by age":   {Filter: "part0/**", Age: int64(3 * time.Minute)},
		"topic by both":    {Filter: "part0/topic0", Age: int64(3 * time.Minute), Bytes: 1},
		"nothing":          {Filter: "part0/**", Age: int64(time.Hour) * 24},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, compacting, func(c *cluster) {
				c.traffic(c.leader(), 9)
				pass(6 * time.Minute)
				c.traffic(c.leader(), 2)
				before, _ := c.leftEverywhere(policy.Filter)
				d, err := c.leader().replica.AsLeader().Preview(context.Background(), policy)
				if err != nil {
					t.Fatal(err)
				}
				pass(time.Minute)
				if again, _ := c.leftEverywhere(policy.Filter); len(again) != len(before) {
					t.Fatalf("the preview left %d of %d messages", len(again), len(before))
				}
				if policy.Filter == retention.WholeStream {
					c.retain(raftfsm.Retention{Age: policy.Age, Bytes: policy.Bytes})
				} else {
					c.rule(policy)
				}
				pass(5 * time.Second)
				after, _ := c.leftEverywhere(policy.Filter)
				gone := uint64(len(before) - len(after))
				if gone < d.Messages.Low || gone > d.Messages.High || (gone == 0) != (name == "nothing") ||
					(gone == 0) != (d.Before == 0) {
					t.Errorf("%d of %d messages were deleted, the preview said %+v", gone, len(before), d)
				}
				if gone > 0 && len(after) > 0 && after[0] < d.Before {
					t.Errorf("message %d is left, the preview said that those before %d are deleted", after[0], d.Before)
				}
			})
		})
	}
}
