package budget

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// This file closes connections to protect the node. If memory or descriptors run out, evictMost takes them from the
// tenant that uses most, so that one tenant's flood doesn't disconnect the others. Once per second, Sweep also closes
// the connections that are stalled, or whose credentials were revoked.

// Reason says why the budget has closed a connection.
type Reason string

// The values appear in metrics and in the log.
const (
	Memory      Reason = "memory"      // the node was short of memory, and the owner held most
	Descriptors Reason = "descriptors" // the node had too many connections, and the owner had most
	Stalled     Reason = "stalled"     // the caller didn't read its responses, or didn't finish a request
	Revoked     Reason = "revoked"     // a call outlived its credentials
	Busy        Reason = "busy"        // an unauthenticated caller waited too long for processor time
	Oversized   Reason = "oversized"   // a public call had a large request, or an HTTP request announced trailers
)

// Reasons lists all reasons.
var Reasons = []Reason{Memory, Descriptors, Stalled, Revoked, Busy, Oversized}

const (
	sweepEvery = time.Second
	// A caller may stall for stallSweeps. If its tenant is short of memory, others wait, and shortStallSweeps apply.
	stallSweeps, shortStallSweeps = 60, 5
	// A call with invalid credentials has revokedSweeps to deliver its error.
	revokedSweeps = 2
	// An eviction frees 1/evictShare of the limit, so that a flood doesn't cause one for each connection.
	evictShare = 16
	// What unauthenticated callers hold counts unauthenticatedWeight times. They pay first, unless they hold so little
	// that newcomers would suffer.
	unauthenticatedWeight = 8
	// The sizes of a token's connections are compared in steps of sizeStep. So if a crowd doesn't fit, its newest clients
	// try again later, and those that are being served can finish.
	sizeStep = 2 << 20
	// connectionStep is like sizeStep, for the number of an end user's connections.
	connectionStep = 32
)

// evict closes the connection, unless it belongs to another node.
func (c *Conn) evict(why Reason) {
	b := c.budget
	c.mu.Lock()
	trusted := c.account == b.peers
	charged := c.charged.total
	owner := "an unauthenticated caller"
	if c.owner != nil {
		owner = c.owner.Name
	}
	c.mu.Unlock()

	if trusted || !c.release() {
		return
	}

	b.closed[why].Add(1)
	if tcp, ok := c.Conn.(interface{ SetLinger(int) error }); ok {
		tcp.SetLinger(0) // otherwise the kernel keeps the unsent bytes
	}
	c.Conn.Close()

	b.warn.Do(func() {
		b.log.Warn("closing connections to protect the node: chorale_connections_closed_total counts them",
			"reason", string(why), "owner", owner, "from", c.RemoteAddr().String(), "bytes", charged)
	})
}

// enforce closes connections if too much memory is held. The caller must hold no lock.
func (b *Budget) enforce() {
	if b.charged.Load() <= b.limits.Bytes && b.unauthenticated.total.Load() <= b.limits.unauthenticatedBytes() {
		return
	}

	b.evicting.Lock()
	defer b.evicting.Unlock()

	bytes := func(c *Conn) int64 { return c.charged.total }
	if charged, limit := b.unauthenticated.total.Load(), b.limits.unauthenticatedBytes(); charged > limit {
		unauthenticated := slices.DeleteFunc(b.candidates(bytes), func(c candidate) bool {
			return c.account != b.unauthenticated
		})
		b.evictMost(unauthenticated, charged-limit+limit/evictShare, Memory)
	}
	if charged, limit := b.charged.Load(), b.limits.Bytes; charged > limit {
		b.evictMost(b.candidates(bytes), charged-limit+limit/evictShare, Memory)
	}
}

func (b *Budget) evictForDescriptors() {
	b.evicting.Lock()
	defer b.evicting.Unlock()
	if open, limit := len(b.list()), b.limits.Connections; open > limit {
		b.evictMost(b.candidates(func(*Conn) int64 { return 1 }), int64(open-limit+limit/evictShare), Descriptors)
	}
}

// candidate is a connection that may be closed.
type candidate struct {
	conn    *Conn
	account *account
	member  member
	user    string  // see Owner.User
	amount  int64   // of the resource that is short
	rank    float64 // the highest is closed first
}

// member is a token of a tenant, or the source of an unauthenticated caller.
type member struct {
	token  uint64
	source string
}

// candidates ranks the connections within each member. A token loses its largest connection first, and then its newest.
// Among unauthenticated callers, age counts against a connection, because honest callers soon show their credentials.
func (b *Budget) candidates(amount func(*Conn) int64) (out []candidate) {
	now := time.Now()
	for _, c := range b.list() {
		c.mu.Lock()
		x := candidate{conn: c, account: c.account, amount: amount(c)}
		if c.owner != nil {
			x.member.token = c.owner.Token
			x.user = c.owner.User
			x.rank = float64(x.amount / sizeStep)
		} else {
			x.member.source = c.source
			x.rank = float64(x.amount) * float64(now.Sub(c.opened))
		}
		c.mu.Unlock()
		if x.account != b.peers {
			out = append(out, x)
		}
	}
	return out
}

// evictMost closes connections that hold at least the given amount. It always takes from the account that holds most,
// and there from the member that holds most.
//
// An unauthenticated connection is regular if its host has shown valid credentials lately (is familiar). It is probably
// a client that reconnects, so it goes after the strangers.
func (b *Budget) evictMost(list []candidate, amount int64, why Reason) {
	rankUsers(list, why)
	rankBy(list, func(c candidate) member { return c.member })
	for i, c := range list {
		if c.account == b.unauthenticated && c.conn.regular {
			list[i].rank /= unauthenticatedWeight
		}
	}

	rankBy(list, func(c candidate) *account { return c.account })
	for i, c := range list {
		if c.account == b.unauthenticated {
			list[i].rank *= unauthenticatedWeight
		}
	}

	sortByRank(list)
	for _, c := range slices.Backward(list) {
		if amount <= 0 {
			return
		}
		c.conn.evict(why)
		amount -= c.amount
	}
}

// rankUsers ranks the connection of an end user by what that user holds, including its older connections. Otherwise one
// user with thousands of small connections would keep out all newcomers, because the newest connection goes first.
// Ordinary users hold less than one step, so that order still applies to them.
func rankUsers(list []candidate, why Reason) {
	step := int64(sizeStep)
	if why == Descriptors {
		step = connectionStep
	}

	held := map[user]int64{}
	sortByRank(list)
	for i, c := range list {
		if c.user != "" {
			u := user{c.member.token, c.user}
			held[u] += c.amount
			list[i].rank = float64(held[u] / step)
		}
	}
}

// rankBy replaces each rank by what the candidate's group still holds when it is that candidate's turn to be closed.
//
// If group A has three connections of 10 MiB, they get the ranks 30, 20 and 10. If B has one of 15 MiB, it gets 15. So
// A loses two connections before B loses its only one.
func rankBy[G comparable](list []candidate, group func(candidate) G) {
	sortByRank(list)
	sums := map[G]int64{}
	for i, c := range list {
		sums[group(c)] += c.amount
		list[i].rank = float64(sums[group(c)])
	}
}

func sortByRank(list []candidate) {
	slices.SortFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.conn.number, b.conn.number))
	})
}

// Sweep is one round of Run. The budget measures stalls in sweeps, so the paths of messages never read the clock.
func (b *Budget) Sweep() {
	for _, c := range b.list() {
		if why := c.sweep(); why != "" {
			c.evict(why)
		}
	}
	b.familiar.forget()

	// Each read reserves as much as its tenant's largest recent response. That size decays, so one outlier doesn't last.
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, a := range b.tenants {
		a.largest.Store(a.largest.Load() / 8 * 7)
	}
	maps.DeleteFunc(b.tenants, func(_ accountKey, a *account) bool { return a.total.Load() == 0 })
}

// sweep returns why the connection must be closed, or "".
func (c *Conn) sweep() (why Reason) {
	b := c.budget
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.account != b.unauthenticated && c.age%familiarEvery == 0 {
		b.familiar.add(c.host)
	}
	c.age++
	if c.account == b.peers {
		return ""
	}

	short := c.account.unsent.Load() >= b.limits.bufferBytes()*3/4
	c.stalled = count(c.stalled, c.charged.unsent > 0)
	if c.stalled > stallSweeps || (short && c.stalled > shortStallSweeps) {
		why = Stalled
	}

	for k := range c.calls {
		unsent := k.charged.unsent > 0
		k.unsentFor = count(k.unsentFor, unsent)
		mayContinue := k.window.allowed-k.received >= maxFrameBytes // otherwise the caller waits for this node
		k.partialFor = count(k.partialFor, k.partial > 0 && mayContinue)
		k.window.recent /= 2
		k.turn.checkSender()

		// A call that only waits for this node may finish. It may be the one that has replaced the secret.
		waitsForCaller := unsent || (k.open && k.expected)
		k.invalidFor = count(k.invalidFor, waitsForCaller && k.owner != nil && !k.owner.Valid())
		switch {
		case k.invalidFor >= revokedSweeps:
			return Revoked
		// A client may pause one subscription for as long as it reads others, unless its tenant needs the room.
		case short && k.unsentFor > shortStallSweeps, !k.identified && k.unsentFor > stallSweeps, k.partialFor > stallSweeps:
			why = Stalled
		}
	}

	// An idle connection whose token was revoked stays open, but no longer counts for the tenant.
	if c.owner != nil && len(c.calls) == c.unidentified && !c.owner.Valid() {
		c.transfer(b.unauthenticated, nil)
	}
	return why
}

// count returns for how many sweeps in a row a condition has been true.
func count(before int, condition bool) int {
	if !condition {
		return 0
	}
	return before + 1
}
