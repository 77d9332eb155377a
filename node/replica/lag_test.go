package replica_test

import (
	"context"
	"testing"

	"chorale/internal/verify"
	"chorale/node/groups/lag"
	"chorale/node/replica"
)

// TestLagReadsNoObjects measures groups whose oldest messages are only in the object store.
func TestLagReadsNoObjects(t *testing.T) {
	replica.WithColdHistory(t, func(t *testing.T, r *replica.Replica) {
		measurer := lag.New(lag.Options{State: r.State(), Source: r.Stream().Source(), Now: r.Clock().Now})
		before := r.Status().Objects.Needed
		for _, seq := range []uint64{0, 5} {
			g := lag.Group{Name: "g", Filters: []string{"**"}, Slots: []lag.Slot{{Position: verify.Position{Seq: seq}}}}
			slots, err := measurer.Survey().Measure(context.Background(), g, nil)
			if err != nil {
				t.Fatal(err)
			}
			l, want := slots[0], r.State().End()-seq
			counted := l.Messages.Low <= want && want <= l.Messages.High && (seq > 0 || l.Messages.Exact())
			if !counted || !l.AgeEstimated || l.Age == 0 {
				t.Errorf("after seq %d: got %+v, want %d messages", seq, l, want)
			}
		}
		if read := r.Status().Objects.Needed - before; read > 0 {
			t.Errorf("%d bytes of objects were read", read)
		}
	})
}
