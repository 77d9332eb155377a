package scan

import (
	"cmp"
	"container/list"
	"sync"
)

// smallWindow is the size up to which a window doesn't count against the budget. It is about the size of the response
// that each reader has in memory anyway. So readers of quiet topics never wait for those of busy ones.
const smallWindow = 256 << 10

// Budget limits the memory of the windows of all scans. A window that exceeds the whole budget is granted when no other
// is in use. If scans must wait, the tenant that uses the least memory goes first, however many scans it has. The scans
// of one tenant get their memory in the order in which they asked for it. A Budget is safe for concurrent use.
//
// A window holds the messages that a scan has loaded to sort them by seq: for a reader of everything, a slice of 4 MiB
// (format/slices.go). A scan reserves an estimate before it loads a window, corrects it afterwards, and releases it
// with the last message. With a budget of 512 MiB, about 100 such windows fit.
//
// If there are more readers, fast ones take turns, which costs no work. But a slow one would keep the others waiting
// while the processors are idle. So it gets only its share of the budget (Query.Slow), and decodes blocks more than
// once.
//
// It is a semaphore whose callers keep their place in the queue while they do something else, such as telling a client
// that its subscription is alive.
type Budget struct {
	limit int64

	mu       sync.Mutex         // guards the fields below, and all tenants
	used     int64              // sum of the granted reservations
	readers  int                // number of reservations, granted or not
	waiting  int                // number of reservations in the queues
	requests uint64             // so far
	tenants  map[uint64]*tenant // those that have reservations
}

type tenant struct {
	id    uint64
	used  int64
	queue list.List // of *reservation
}

// reservation is a request for memory.
type reservation struct {
	tenant  *tenant
	number  uint64 // in the order of arrival
	bytes   int64
	granted chan struct{} // closed when the memory may be used
	place   *list.Element // in tenant.queue; nil once the reservation is granted
}

// NewBudget returns a budget of the given number of bytes.
func NewBudget(limit int64) *Budget { return &Budget{limit: limit, tenants: map[uint64]*tenant{}} }

// request returns a reservation, which may have to wait. The caller must release it, granted or not.
func (b *Budget) request(tenantID uint64, bytes int64) *reservation {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.tenants[tenantID] == nil {
		b.tenants[tenantID] = &tenant{id: tenantID}
	}
	r := &reservation{tenant: b.tenants[tenantID], number: b.requests, bytes: bytes, granted: make(chan struct{})}
	r.place = r.tenant.queue.PushBack(r)
	b.requests += 1
	b.readers += 1
	b.waiting += 1

	b.grant()
	return r
}

// release frees the memory of a granted reservation, or takes a waiting one out of its queue.
func (b *Budget) release(r *reservation) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.readers--
	if r.place != nil {
		r.tenant.queue.Remove(r.place)
		b.waiting--
	} else {
		b.used -= r.bytes
		r.tenant.used -= r.bytes
	}

	if r.tenant.used == 0 && r.tenant.queue.Len() == 0 {
		delete(b.tenants, r.tenant.id)
	}
	b.grant()
}

// grant grants the next requests while they fit. The caller holds b.mu.
func (b *Budget) grant() {
	for b.waiting > 0 {
		r := b.next()
		if b.used > 0 && b.used+r.bytes > b.limit {
			return // smaller requests don't overtake it, or a large one might wait for ever
		}

		r.tenant.queue.Remove(r.place)
		b.used += r.bytes
		r.tenant.used += r.bytes
		r.place = nil
		b.waiting--
		close(r.granted)
	}
}

// next returns the request to grant next: the oldest one of the waiting tenant that uses the least memory.
func (b *Budget) next() (r *reservation) {
	for _, t := range b.tenants {
		if t.queue.Len() == 0 {
			continue
		}
		first := t.queue.Front().Value.(*reservation)
		if r == nil || cmp.Or(cmp.Compare(t.used, r.tenant.used), cmp.Compare(first.number, r.number)) < 0 {
			r = first
		}
	}
	return r
}

// Stats returns how many bytes are in use, and how many scans are waiting for memory.
func (b *Budget) Stats() (used int64, waiting int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used, b.waiting
}

// resize corrects the size of a granted reservation.
func (b *Budget) resize(r *reservation, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()

	bytes = max(bytes, 1) // a tenant that uses nothing is forgotten
	b.used += bytes - r.bytes
	r.tenant.used += bytes - r.bytes
	r.bytes = bytes
	b.grant()
}

// share returns how much memory a slow reader may ask for. That is an equal part for each reader, unless memory is
// plentiful.
func (b *Budget) share() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()

	equal := b.limit / int64(b.readers+1)
	return max(equal, b.limit/2-b.used)
}

// windowLimit returns how much memory the next window should take at most.
func (c *Scan) windowLimit() int64 {
	switch {
	case c.reservation != nil:
		return c.reservation.bytes // the scan has waited for this much
	case c.q.Slow:
		return c.Budget.share()
	}
	return c.Budget.limit
}

// reserve asks for the memory of a window. It returns false if the scan must wait for it.
// The scan's list of wanted blocks counts too. A long list needs a reservation even if the window is small.
func (c *Scan) reserve(e estimate) bool {
	if c.reservation == nil && (e.bytes > smallWindow || len(c.blocks) > idleBlocks) {
		c.reservation = c.Budget.request(c.q.Tenant, e.memory()+int64(len(c.blocks))*extentBytes)
	}
	return c.Waiting() == nil
}

// reserved returns how many bytes of the budget the scan has, or waits for.
func (c *Scan) reserved() int64 {
	if c.reservation == nil {
		return 0
	}
	return c.reservation.bytes
}

// Unreserved returns the memory of a window that is too small to count against the budget, or 0.
func (c *Scan) Unreserved() int64 {
	if c.reservation != nil || c.w == nil {
		return 0
	}
	return c.w.memory() + int64(cap(c.blocks))*extentBytes
}

// dropWindow gives the window and its memory back, or withdraws the request for that memory.
func (c *Scan) dropWindow() {
	if c.w != nil {
		c.w.free()
		c.w = nil
		c.loading = nil
	}
	if c.reservation != nil {
		c.Budget.release(c.reservation)
		c.reservation = nil
	}
}

// Waiting returns nil unless the scan waits for memory. The channel is closed when Load can continue.
func (c *Scan) Waiting() <-chan struct{} {
	if c.reservation == nil || isClosed(c.reservation.granted) {
		return nil
	}
	return c.reservation.granted
}

// BlocksOthers reports whether the scan has memory from a budget while other scans are waiting for some.
func (c *Scan) BlocksOthers() bool {
	_, waiting := c.Budget.Stats()
	if c.Waiting() != nil { // that isn't its reader's fault
		return false
	}
	return (waiting > 0 && c.reservation != nil) || c.blocksDownloads()
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
