package budget

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
)

// This file accounts for one connection. Its memory is charged to the account of its owner. Until it shows credentials,
// it also pays for processor time: each handshake, byte and refused call lowers its credit. If the credit
// is negative, Read waits until a throttle grants the debt. So a flood gets only a small share of the processors.
//
// A host is familiar if it has shown valid credentials lately. Its connections make their first payments to a separate
// throttle (regulars), so that a flood from other addresses doesn't keep them from reconnecting.

// maxUnauthenticatedWait is how long an unauthenticated connection waits for processor time before it is closed.
const maxUnauthenticatedWait = 10 * time.Second

// Conn is an accepted connection. While unauthenticated callers have used up their processor time, their reads wait,
// even beyond their deadline. It is safe for concurrent use, but only one goroutine may read at a time.
type Conn struct {
	net.Conn
	budget  *Budget
	number  uint64 // in the order of arrival
	opened  time.Time
	host    string
	regular bool          // the host was familiar when the connection arrived
	source  string        // the remote host and the local port
	done    chan struct{} // closed by Close
	changed wait.Signal   // wakes a read that waits
	known   atomic.Bool   // the owner is authenticated

	// mu guards all fields below.
	mu      sync.Mutex
	closed  bool
	account *account
	owner   *Owner // of the last call that had credentials; nil for unauthenticated callers and other nodes
	charged charges

	calls map[*Call]struct{}
	// The calls that are not identified, and those that are public.
	unidentified, public int
	spoke                bool  // the caller has sent something
	preamble             int64 // estimated bytes for a handshake or headers, while there is no call

	unpaid int64 // bytes that were read, but not paid for
	// credit is processor time that the connection has paid for, but not used. If it is negative, the next read pays.
	// Only an unauthenticated caller pays.
	credit   time.Duration
	paid     map[queue]time.Duration // while unauthenticated; it is refunded when the caller shows valid credentials
	payments int

	// While a write is under way, gRPC can't drop anything from its queue. So parkedBytes holds what
	// would be released meanwhile.
	writing     bool
	parkedBytes int64

	stalled int   // sweeps since the caller has last read anything, while something was unsent
	age     int   // in sweeps
	newest  *Call // the last call that has arrived over gRPC
}

// queue identifies a line of a throttle.
type queue struct {
	throttle *throttle
	key      string
}

// Add counts a connection, and returns a wrapper to use in its place. It may close other connections to make room.
func (b *Budget) Add(raw net.Conn) *Conn {
	from := host(raw.RemoteAddr())
	c := &Conn{
		Conn:    raw,
		budget:  b,
		opened:  time.Now(),
		host:    from,
		source:  from + " " + raw.LocalAddr().String(),
		regular: b.familiar.has(from),
		done:    make(chan struct{}),
		changed: wait.NewSignal(),
		account: b.unauthenticated,
	}
	c.add(charges{total: silentConnBytes})

	b.mu.Lock()
	b.accepted++
	c.number = b.accepted
	b.conns[c] = struct{}{}
	full := len(b.conns) > b.limits.Connections
	b.mu.Unlock()

	if full {
		b.evictForDescriptors()
	}
	b.enforce()
	return c
}

// Flooded reports whether unauthenticated callers are queuing for processor time.
func (b *Budget) Flooded() bool { return b.unknown.queued()+b.regulars.queued() > 0 }

// address is a remote address that leads back to its connection, through any layers such as TLS.
type address struct {
	net.Addr
	conn *Conn
}

// RemoteAddr implements net.Conn. Pass the result to Of.
func (c *Conn) RemoteAddr() net.Addr { return address{c.Conn.RemoteAddr(), c} }

// Of returns the connection that has this remote address, or nil if no budget counts it.
func Of(remote net.Addr) *Conn {
	a, _ := remote.(address)
	return a.conn
}

// add changes what the connection holds. The caller holds c.mu. After adding bytes, it must unlock
// c.mu and call enforce.
func (c *Conn) add(d charges) {
	if !c.closed {
		c.charged.add(d)
		c.budget.book(c.account, d)
	}
}

// park charges bytes until the current write has ended, if there is one. The caller holds c.mu.
func (c *Conn) park(bytes int64) {
	if c.writing {
		c.parkedBytes += bytes
		c.add(charges{total: bytes, unsent: bytes})
	}
}

// Trust says that the caller is another node. From then on, no limit applies to the connection. c may be nil.
func (c *Conn) Trust() {
	if c != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.transfer(c.budget.peers, nil)
	}
}

// transfer gives the connection to another owner. The caller holds c.mu.
func (c *Conn) transfer(to *account, o *Owner) {
	b, from := c.budget, c.account
	if from == b.peers || c.closed {
		return
	}
	c.owner = o
	if from == to {
		return
	}

	b.book(from, c.charged.negated())
	b.book(to, c.charged)
	c.account = to
	c.known.Store(to != b.unauthenticated)

	if from == b.unauthenticated {
		// Unauthenticated callers get their time back, so an honest crowd isn't held to their share.
		for q, cost := range c.paid {
			q.throttle.reward(q.key, cost)
		}
		b.familiar.add(c.host)
	}
	c.credit, c.paid, c.unpaid = 0, nil, 0
	c.changed.Notify()
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if err := c.pay(false); err != nil {
		return 0, err
	}

	if !c.known.Load() { // an unauthenticated caller pays in small steps
		b = b[:min(len(b), maxFrameBytes)]
	}
	n, err := c.Conn.Read(b)
	if n == 0 {
		return 0, err
	}

	c.mu.Lock()
	first := !c.spoke
	c.spoke = true
	c.unpaid += int64(n)
	if first {
		c.credit -= handshakeCost
	}
	if len(c.calls) == 0 {
		more := min(int64(n)*preambleFactor, maxPreambleBytes-c.preamble)
		c.preamble += more
		c.add(charges{total: more})
	}
	c.mu.Unlock()

	if first { // a handshake is paid in advance
		if err := c.pay(false); err != nil {
			return 0, err
		}
		c.mu.Lock()
		c.add(charges{total: connBytes - silentConnBytes})
		c.mu.Unlock()
	}

	c.budget.enforce()
	return n, err
}

// debt returns the processor time that the connection must pay before it reads on. The caller holds c.mu.
func (c *Conn) debt(buffered bool) time.Duration {
	if c.account != c.budget.unauthenticated {
		return 0
	}
	if !buffered {
		c.credit -= time.Duration(c.unpaid) * byteCost
		c.unpaid = 0
	}
	return max(-c.credit, 0)
}

// throttle returns the throttle that an unauthenticated connection pays. The caller holds c.mu.
func (c *Conn) throttle() *throttle {
	if c.regular && c.payments < regularPayments {
		return c.budget.regulars
	}
	return c.budget.unknown
}

// pay waits until an unauthenticated connection has paid its debt. While bytes are still buffered, they aren't charged:
// they may contain credentials.
func (c *Conn) pay(buffered bool) error {
	for {
		c.mu.Lock()
		debt := min(c.debt(buffered), maxPayment)
		m := c.throttle()
		if debt == 0 {
			c.mu.Unlock()
			return nil
		}
		t := m.take(c.source, debt+advance)
		c.mu.Unlock()

		if t != nil && !c.await(m, t) {
			if c.isClosed() {
				return net.ErrClosed
			}
			continue
		}

		c.mu.Lock()
		c.payments++
		c.credit += debt + advance
		c.notePayment(queue{m, c.source}, t, debt+advance)
		c.mu.Unlock()
	}
}

// notePayment remembers what a throttle has granted, for the refund. The ticket is nil if the connection hasn't waited.
// The caller holds c.mu.
func (c *Conn) notePayment(q queue, t *ticket, cost time.Duration) {
	if t != nil {
		cost = t.cost // 0 if throttle.reward has granted it
	}
	if c.account != c.budget.unauthenticated { // another call has shown valid credentials meanwhile
		q.throttle.reward(q.key, cost)
		return
	}

	if c.paid == nil {
		c.paid = map[queue]time.Duration{}
	}
	c.paid[q] += cost
}

// await waits for a ticket. It returns false if the connection is closed or gets another owner first.
func (c *Conn) await(m *throttle, t *ticket) bool {
	defer c.budget.countWait(time.Now())
	late := time.After(maxUnauthenticatedWait)
	for same := true; same; {
		select {
		case <-t.granted:
			return true
		case <-late:
			c.evict(Busy)
		case <-c.changed:
		case <-c.done:
		}
		c.mu.Lock()
		same = c.account == c.budget.unauthenticated && !c.closed
		c.mu.Unlock()
	}
	return !m.cancel(t)
}

func (b *Budget) countWait(since time.Time) { b.waited.Add(int64(time.Since(since))) }

func (c *Conn) isClosed() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// Close implements net.Conn. It releases all that the connection holds.
func (c *Conn) Close() error {
	c.release()
	return c.Conn.Close()
}

// release takes the connection out of the budget. It returns false if that has happened before.
func (c *Conn) release() bool {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return false
	}

	for k := range c.calls {
		k.closeStream()
	}

	var paid time.Duration
	for _, cost := range c.paid {
		paid += cost
	}
	unused := min(c.credit-time.Duration(c.unpaid)*byteCost, paid)
	if c.account == c.budget.unauthenticated && unused > 0 {
		c.throttle().refund(unused)
	}

	c.add(c.charged.negated())
	c.closed = true
	close(c.done)
	c.mu.Unlock()

	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	delete(c.budget.conns, c)
	return true
}
