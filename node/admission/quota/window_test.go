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

// TestWindowLeavesNothing gives up some waits, and leaves twice after the others. No tenant may exceed its window, and
// all are forgotten in the end.
func TestWindowLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, tenants = 2, 5
		w := newWindow(size)
		var inFlight [tenants]atomic.Int64
		var all sync.WaitGroup

		for i := range 210 {
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*time.Millisecond/2)
				defer cancel()
				tenant, wanted := i%tenants, i%4
				leave, err := w.Enter(ctx, access.ID(tenant), wanted)
				if err != nil {
					return
				}

				n := int64(min(wanted, size))
				if sum := inFlight[tenant].Add(n); sum > size {
					t.Errorf("tenant %d has %d in flight", tenant, sum)
				}
				time.Sleep(time.Duration(i%11) * time.Millisecond)
				inFlight[tenant].Add(-n)
				leave()
				leave()
			})
		}

		all.Wait()
		if len(w.tenants) != 0 {
			t.Errorf("%d tenants are left", len(w.tenants))
		}
	})
}
