// Package budget bounds what connections can take from a node: memory, file descriptors, and the processor time of
// callers without credentials.
//
// Every accepted connection has an owner. The connection is unauthenticated until it makes a call with valid
// credentials. It then belongs to the tenant of that token, or to the other nodes. An owner that takes much has to
// wait (backpressure). If that isn't enough, the owner that uses most loses connections. The other nodes never wait and
// never lose a connection. See node/admission/DESIGN.md.
package budget

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
)

// Limits are what all connections of a node may take together. All fields must be positive.
type Limits struct {
	Bytes       int64
	Connections int
	Processors  int // of the node
}

// maxShareBytes limits the shares of Limits.Bytes on a large machine, where more buffers wouldn't make anything faster.
const maxShareBytes = 256 << 20

// unauthenticatedBytes is what all unauthenticated callers may hold together.
func (l Limits) unauthenticatedBytes() int64 { return min(l.Bytes/2, maxShareBytes) }

// bufferBytes is how many bytes a tenant may have unsent before its calls wait.
func (l Limits) bufferBytes() int64 { return min(l.Bytes/4, maxShareBytes) }

// responseBytes limits the charge for one response. Otherwise a small node would close the connection of each client
// that reads its largest message. Such a response still makes the tenant's other reads wait.
func (l Limits) responseBytes(estimate int64) int64 { return min(estimate, l.bufferBytes()) }

// Unauthenticated callers together may use workShare of the processors. While they are idle, they save up for
// workBurst. A longer burst would fill the scheduler's queues, and Raft's heartbeats would wait behind it.
const workShare, workBurst = 0.05, 2 * time.Second

// Unauthenticated callers from familiar hosts have regularShare for their first regularPayments, which is enough to
// show credentials. A host is familiar if it has shown valid ones lately. A payment is one grant of processor time.
const regularShare, regularPayments = 0.1, 2

// Budget accounts for the connections of one node. It is safe for concurrent use.
type Budget struct {
	limits Limits
	log    hclog.Logger
	warn   rate.Sometimes

	charged                atomic.Int64 // bytes of all owners but the other nodes
	unauthenticated, peers *account
	users                  userCalls

	intake       intake
	extraWindows atomic.Int64 // bytes; see Limits.extraWindowBytes

	// These throttles are for unauthenticated callers. Those from a familiar host begin at regulars. So a flood from many
	// addresses doesn't delay other nodes and regular clients when they reconnect.
	unknown, regulars *throttle
	familiar          familiarHosts

	closed   map[Reason]*atomic.Uint64
	waited   atomic.Int64 // nanoseconds
	evicting sync.Mutex   // lets only one goroutine choose connections to close

	// Never take mu while holding the mutex of a Conn.
	mu       sync.Mutex
	conns    map[*Conn]struct{}
	tenants  map[accountKey]*account
	accepted uint64
}

// New returns a budget. The caller must call Run.
func New(l Limits, log hclog.Logger) *Budget {
	b := &Budget{
		limits: l, log: log, warn: rate.Sometimes{Interval: time.Minute},
		closed: map[Reason]*atomic.Uint64{}, conns: map[*Conn]struct{}{}, tenants: map[accountKey]*account{},
	}
	b.users.open = map[user]int{}
	b.unauthenticated, b.peers = newAccount(), newAccount()
	b.unknown, b.regulars = b.newThrottle(workShare), b.newThrottle(regularShare)
	for _, r := range Reasons {
		b.closed[r] = new(atomic.Uint64)
	}
	return b
}

func (b *Budget) newThrottle(share float64) *throttle {
	share *= float64(b.limits.Processors)
	return newThrottle(share, time.Duration(share*float64(workBurst)))
}

// Owner is a caller with valid credentials.
type Owner struct {
	Tenant, Token uint64
	User          string // the end user of Token, or ""
	Name          string // for the log
	// Valid reports whether the credentials still work. It must be safe for concurrent use.
	Valid func() bool
}

// charges counts bytes of memory. The other fields are parts of total: responses that wait for the network (unsent),
// responses that handlers are producing (reserved), and requests that no handler has taken yet (unread).
// The part of unsent and reserved that Call.TryReserveSpare has allowed is spare.
type charges struct{ total, unsent, reserved, unread, spare int64 }

func (c charges) negated() charges {
	return charges{-c.total, -c.unsent, -c.reserved, -c.unread, -c.spare}
}

func (c *charges) add(d charges) {
	c.total += d.total
	c.unsent += d.unsent
	c.reserved += d.reserved
	c.unread += d.unread
	c.spare += d.spare
}

// account is what a tenant holds, or all unauthenticated callers, or all other nodes.
type account struct {
	total, unsent atomic.Int64 // unsent includes what is reserved, but not what is spare
	spare         atomic.Int64
	largest       atomic.Int64 // the bytes of the largest recent response; each sweep takes an eighth off

	// Calls that wait in Reserve take turns. The one that has the permit waits for sentSignal.
	waiting    atomic.Int64
	permit     chan struct{}
	sentSignal wait.Signal
}

func newAccount() *account {
	return &account{permit: make(chan struct{}, 1), sentSignal: wait.NewSignal()}
}

// accountKey separates a tenant's end users from its backends, so that those don't wait for stalled browsers.
type accountKey struct {
	tenant   uint64
	endUsers bool
}

// tenant returns the account of an owner.
func (b *Budget) tenant(o *Owner) *account {
	key := accountKey{tenant: o.Tenant, endUsers: o.User != ""}
	b.mu.Lock()
	defer b.mu.Unlock()
	a := b.tenants[key]
	if a == nil {
		a = newAccount()
		b.tenants[key] = a
	}
	return a
}

// book adds to an account.
func (b *Budget) book(a *account, d charges) {
	if a == b.peers {
		return
	}

	b.charged.Add(d.total)
	a.total.Add(d.total)
	if d.spare != 0 {
		a.spare.Add(d.spare)
	}
	if unsent := d.unsent + d.reserved - d.spare; unsent != 0 {
		a.unsent.Add(unsent)
		if unsent < 0 && a.waiting.Load() > 0 {
			a.sentSignal.Notify()
		}
	}
}

func (b *Budget) list() []*Conn {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.AppendSeq(make([]*Conn, 0, len(b.conns)), maps.Keys(b.conns))
}

// Run closes stalled connections, and those that outlive their credentials, until ctx ends. It returns nil.
func (b *Budget) Run(ctx context.Context) error {
	for wait.Sleep(ctx, sweepEvery) {
		b.Sweep()
	}
	return nil
}

// Status describes the use of a budget.
type Status struct {
	Limits
	// Connections and their bytes, without those of other nodes. The totals include unauthenticated callers.
	Open, OpenUnauthenticated int
	ChargedBytes              int64
	UnsentBytes, UnreadBytes  int64
	Calls                     int
	// Closed counts the connections that the budget has closed.
	Closed map[Reason]uint64
	// Waited is the total time that unauthenticated callers have waited for processor time, and calls for memory.
	Waited time.Duration
}

// Status visits all connections.
func (b *Budget) Status() Status {
	s := Status{Limits: b.limits, Closed: map[Reason]uint64{}, Waited: time.Duration(b.waited.Load())}
	s.ChargedBytes = b.charged.Load()
	for r, n := range b.closed {
		s.Closed[r] = n.Load()
	}

	for _, c := range b.list() {
		c.mu.Lock()
		if c.account != b.peers {
			s.Open++
			s.Calls += len(c.calls)
			s.UnsentBytes += c.charged.unsent
			s.UnreadBytes += c.charged.unread
		}
		if c.account == b.unauthenticated {
			s.OpenUnauthenticated++
		}
		c.mu.Unlock()
	}
	return s
}
