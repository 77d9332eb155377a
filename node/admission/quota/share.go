package quota

import (
	"context"
	"sync"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
)

const (
	// activeFor is how long a tenant counts as publishing after its last batch.
	activeFor = 10 * time.Second
	// window is how many bytes a tenant may have in flight. It is a full batch of the Go client. A larger
	// batch travels alone.
	window = 256 << 10
	// minBytes is the least that a batch counts, because it causes work regardless of its size.
	minBytes = 1 << 10
	// maxRest limits the rest after a batch. If a batch takes longer, it mostly waits for disks or the network.
	maxRest = 10 * time.Millisecond
	// permitTimeout is how long a batch without a result stays in the window. So a lost leader doesn't delay the
	// tenant's next batches.
	permitTimeout = 250 * time.Millisecond
	// wildcardWeight is how many filters a filter with wildcards counts as. So a full batch of either kind fills the
	// window.
	wildcardWeight = message.MaxBatchFilters / message.MaxBatchWildcards
)

// Share divides the write path fairly between tenants, without any quota. It is safe for concurrent use.
type Share struct {
	// Each window is a semaphore per tenant. Batches counts bytes, and Conditions counts the filters of conditions.
	Batches, Conditions *Window

	mu sync.Mutex
	// newest is the last tenant that has published, and second is the last one that differs from it.
	newest, second activity
}

type activity struct {
	tenant access.ID
	at     time.Time
}

// NewShare returns the Share of a node.
func NewShare() *Share {
	return &Share{
		Batches:    newWindow(window),
		Conditions: newWindow(message.MaxBatchFilters),
	}
}

// Note records that a tenant has published, through any node. The state machine calls it when it applies a batch.
func (s *Share) Note(tenant access.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newest.tenant != tenant {
		s.second = s.newest
	}
	s.newest = activity{tenant, time.Now()}
}

// Crowded reports whether any tenant but the given one has published lately.
func (s *Share) Crowded(tenant access.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	other := s.newest
	if other.tenant == tenant {
		other = s.second
	}
	return time.Since(other.at) < activeFor
}

// Enter waits until a tenant may submit a batch. If windows is false, as when fair sharing is turned off, only its
// conditions make it wait. Call release when the batch has its result. Enter fails only if ctx ends.
func (s *Share) Enter(ctx context.Context, tenant access.ID, batch []byte, windows bool) (release func(), err error) {
	leaveConditions := func() {}
	if message.HasConditions(batch) {
		b, _ := message.ReadBatch(batch) // the leader refuses an invalid one
		leaveConditions, err = s.enterConditions(ctx, tenant, b.Filters)
	}
	if err != nil || !windows {
		return leaveConditions, err
	}

	leaveBytes, err := s.enterBytes(ctx, tenant, len(batch))
	if err != nil {
		leaveConditions()
		return nil, err
	}
	return func() { leaveConditions(); leaveBytes() }, nil
}

// enterBytes waits until a batch fits into its tenant's window.
//
// A tenant that publishes as fast as it can fills the queues and the processors, and each message of another tenant
// then waits behind its work. So while several tenants publish, each may have only a small window of batches in flight.
// A tenant that wants more than its window also rests for as long as it has worked. A tenant that is alone has no
// limit. See node/service/DESIGN.md.
func (s *Share) enterBytes(ctx context.Context, tenant access.ID, bytes int) (release func(), err error) {
	if !s.Crowded(tenant) {
		return func() {}, nil
	}
	leave, err := s.Batches.Enter(ctx, tenant, max(bytes, minBytes))
	if err != nil {
		return nil, err
	}

	entered := time.Now()
	leaveLater := time.AfterFunc(permitTimeout, leave)
	return func() {
		if s.Batches.exceeded(tenant) {
			leaveLater.Reset(min(time.Since(entered), maxRest))
			return
		}
		leaveLater.Stop()
		leave()
	}, nil
}

// enterConditions waits until the conditions on these filters fit into their tenant's window.
//
// A few bytes of such a condition can take the state machine milliseconds. So a tenant may have only one full batch of
// filters in flight. This also applies to a tenant that is alone: it could otherwise queue minutes of work.
func (s *Share) enterConditions(ctx context.Context, tenant access.ID, filters message.FilterCount) (func(), error) {
	return s.Conditions.Enter(ctx, tenant, max(filters.All, filters.Wildcards*wildcardWeight))
}
