package quota

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"

	"golang.org/x/sync/semaphore"
)

// Window limits how much each tenant has in flight. It is a semaphore per tenant, so a tenant waits only for its own
// work, in the order of arrival. It is safe for concurrent use.
//
// Fair sharing (Share) has one for the bytes of batches, and one for the filters of their conditions. So a busy tenant
// can put only a little work ahead of another tenant's message.
type Window struct {
	size   int64
	waited atomic.Int64 // in nanoseconds

	mu      sync.Mutex
	tenants map[access.ID]*tenantWindow // those that have a demand
}

type tenantWindow struct {
	capacity *semaphore.Weighted
	demand   int64 // what is in flight or waits; guarded by Window.mu
}

func newWindow(size int64) *Window {
	return &Window{size: size, tenants: map[access.ID]*tenantWindow{}}
}

// Enter waits until work fits into its tenant's window. Work that is larger than the window fills it. The caller must
// call leave at least once. Further calls do nothing, so a timeout and a result can both call it. Enter fails only if
// ctx ends.
func (w *Window) Enter(ctx context.Context, tenant access.ID, size int) (leave func(), err error) {
	n := min(max(int64(size), 1), w.size)
	capacity := w.addDemand(tenant, n)

	if !capacity.TryAcquire(n) {
		start := time.Now()
		err := capacity.Acquire(ctx, n)
		w.waited.Add(int64(time.Since(start)))
		if err != nil {
			w.addDemand(tenant, -n)
			return nil, err
		}
	}

	return sync.OnceFunc(func() {
		capacity.Release(n)
		w.addDemand(tenant, -n)
	}), nil
}

// addDemand changes the demand of a tenant, and returns its semaphore.
func (w *Window) addDemand(tenant access.ID, n int64) *semaphore.Weighted {
	w.mu.Lock()
	defer w.mu.Unlock()

	t := w.tenants[tenant]
	if t == nil {
		t = &tenantWindow{capacity: semaphore.NewWeighted(w.size)}
		w.tenants[tenant] = t
	}
	t.demand += n
	if t.demand == 0 {
		delete(w.tenants, tenant)
	}
	return t.capacity
}

// exceeded reports whether a tenant wants more than its window, so that some of its work waits. Share makes such a
// tenant rest after each batch.
func (w *Window) exceeded(tenant access.ID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.tenants[tenant]
	return t != nil && t.demand > w.size
}

// Waited returns the total time that work has waited.
func (w *Window) Waited() time.Duration { return time.Duration(w.waited.Load()) }
