package quota

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
)

// TestWindowLeavesNothing gives up some waits, and leaves twice after the others. No team may exceed its window, and
// all are forgotten in the end.
func TestWindowLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, teams = 2, 5
		w := newWindow(size)
		var inFlight [teams]atomic.Int64
		var all sync.WaitGroup

		for i := range 210 {
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*time.Millisecond/2)
				defer cancel()
				team, wanted := i%teams, i%4
				leave, err := w.Enter(ctx, access.ID(team), wanted)
				if err != nil {
					return
				}

				n := int64(min(wanted, size))
				if sum := inFlight[team].Add(n); sum > size {
					t.Errorf("team %d has %d in flight", team, sum)
				}
				time.Sleep(time.Duration(i%11) * time.Millisecond)
				inFlight[team].Add(-n)
				leave()
				leave()
			})
		}

		all.Wait()
		if len(w.teams) != 0 {
			t.Errorf("%d teams are left", len(w.teams))
		}
	})
}
