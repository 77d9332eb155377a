package replica

import (
	"context"
	"testing"
	"time"

	"chorale/internal/verify"
	"chorale/node/groups/lag"
)

// TestLagReadsNoObjects measures groups whose oldest messages are only in the object store.
func TestLagReadsNoObjects(t *testing.T) {
	inBubble(t, 1, tiering, func(c *cluster) {
		store, n := newBucket(), c.nodes[0]
		c.traffic(n, 4)
		c.useStore(store)
		c.evicted(n)
		n.restartWith(store, n.settings.LocalHistory) // empties the caches
		pass(time.Second)
		r := n.replica
		measurer := lag.New(lag.Options{State: r.State(), Source: r.Stream().Source(), Now: r.Clock().Now})
		before := n.replica.Status().Objects.Needed
		for _, seq := range []uint64{0, 5} {
			g := lag.Group{Name: "g", Filters: []string{"**"}, Slots: []lag.Slot{{Position: verify.Position{Seq: seq}}}}
			slots, err := measurer.Survey().Measure(context.Background(), g, nil)
			if err != nil {
				c.t.Fatal(err)
			}
			l, want := slots[0], n.replica.State().End()-seq
			counted := l.Messages.Low <= want && want <= l.Messages.High && (seq > 0 || l.Messages.Exact())
			if !counted || !l.AgeEstimated || l.Age == 0 {
				c.t.Errorf("after seq %d: got %+v, want %d messages", seq, l, want)
			}
		}
		if read := n.replica.Status().Objects.Needed - before; read > 0 {
			c.t.Errorf("%d bytes of objects were read", read)
		}
	})
}
