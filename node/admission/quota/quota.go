// Package quota decides who waits on a node. A Meter measures what tokens and subtrees use, and slows down callers that
// exceed a quota. A Share divides the write path between tenants, without any quota.
//
// Each rate is a token bucket that can go into debt: a request of any size passes if there is no debt, and the next one
// waits until the debt is paid; see maxDebt for the bound. Package x/time/rate can't do this. It refuses requests that
// are larger than the bucket, and it needs to know the cost of a read in advance.
package quota

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"chorale/internal/access"
	"chorale/internal/wait"
)

// ErrExceeded means that a request was refused because of a quota. It can succeed later.
var ErrExceeded = errors.New("quota exceeded")

const (
	burst      = time.Second // an idle caller can save up this much of its rate
	sweepEvery = time.Minute
)

// maxDebt bounds the debt that a small publish waits for. It is small if it costs less than a second of the rate.
//
// At 100 messages per second, one atomic batch of 65,536 would otherwise stop all publishers of the token for eleven
// minutes. They now go on after 10 s. The rest of the debt isn't forgiven, or a client could send such a batch every
// 10 s. It is paid from what the small publishes leave of the rate, and the next large one waits for that.
const maxDebt = 10 * time.Second

// Rate names one of the rates in an access.Quota.
type Rate string

// The values appear in error messages.
const (
	Messages  Rate = "published messages"
	Bytes     Rate = "published bytes"
	ReadBytes Rate = "bytes read"
	// These have the same limits as Messages and Bytes, but are counted separately.
	GroupWrites Rate = "writes to groups"
	GroupBytes  Rate = "bytes written to groups"
)

// Cost is what a request uses of one rate.
type Cost struct {
	access.Limit
	Rate   Rate
	Amount int64
}

func (c Cost) perSecond() float64 {
	switch c.Rate {
	case Messages, GroupWrites:
		return float64(c.Messages)
	case Bytes, GroupBytes:
		return float64(c.Bytes)
	}
	return float64(c.ReadBytes)
}

// small reports whether maxDebt applies. It never does to a read, whose cost is known only afterwards.
func (c Cost) small() bool {
	return c.Rate != ReadBytes && float64(c.Amount) < c.perSecond()*burst.Seconds()
}

// Meter tracks how much of each quota is in use on a node. The zero value is ready to use. It is
// safe for concurrent use.
type Meter struct {
	mu            sync.Mutex
	buckets       map[key]bucket // a missing bucket is full
	subscriptions map[access.Scope]uint64
	swept         time.Time
}

type key struct {
	scope access.Scope
	rate  Rate
}

// bucket records the usage of one rate at a point in time. The usage then falls by perSecond each second.
type bucket struct {
	used      float64
	bounded   float64 // like used, but without what has exceeded maxDebt
	perSecond float64
	at        time.Time
}

// advance returns the bucket at a later time. From then on it has the given rate, because the quota may have changed.
func (b bucket) advance(now time.Time, perSecond float64) bucket {
	paid := now.Sub(b.at).Seconds() * b.perSecond
	return bucket{max(b.used-paid, 0), max(b.bounded-paid, 0), perSecond, now}.add(0)
}

func (b bucket) add(amount float64) bucket {
	b.used += amount
	b.bounded = min(b.bounded+amount, b.perSecond*(burst+maxDebt).Seconds())
	return b
}

// Take waits until no rate is in debt, and then charges the costs. If the wait exceeds the timeout, Take charges
// nothing and returns a *Throttled.
func (m *Meter) Take(ctx context.Context, timeout time.Duration, costs []Cost) error {
	if len(costs) == 0 {
		return nil
	}
	for deadline := time.Now().Add(timeout); ; {
		over, seconds := m.try(costs)
		if over == nil {
			return nil
		}

		left := time.Until(deadline)
		if left <= 0 {
			return over.throttled(seconds)
		}
		if !wait.Sleep(ctx, time.Duration(min(seconds, left.Seconds())*float64(time.Second))+time.Microsecond) {
			return ctx.Err()
		}
	}
}

// try charges the costs if no rate is in debt. Otherwise it returns a cost whose rate is in debt, and the time
// until that debt is paid.
func (m *Meter) try(costs []Cost) (over *Cost, seconds float64) {
	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	for i, c := range costs {
		rate := c.perSecond()
		k := key{c.Scope, c.Rate}
		b := m.buckets[k].advance(now, rate)
		used := b.used
		if c.small() {
			used = b.bounded
		}

		if rate > 0 && used > rate*burst.Seconds() {
			m.buckets[k] = b
			return &costs[i], used/rate - burst.Seconds()
		}
	}

	m.charge(now, costs)
	return nil, 0
}

// Charge charges costs without waiting. A negative amount is a refund.
func (m *Meter) Charge(costs []Cost) {
	if len(costs) > 0 {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.charge(time.Now(), costs)
	}
}

func (m *Meter) charge(now time.Time, costs []Cost) {
	if m.buckets == nil {
		m.buckets = map[key]bucket{}
	}
	for _, c := range costs {
		if k := (key{c.Scope, c.Rate}); c.perSecond() > 0 {
			m.buckets[k] = m.buckets[k].advance(now, c.perSecond()).add(float64(c.Amount))
		}
	}

	if now.Sub(m.swept) > sweepEvery {
		m.swept = now
		maps.DeleteFunc(m.buckets, func(_ key, b bucket) bool { return b.advance(now, b.perSecond).used == 0 })
	}
}

// Open counts a subscription, or returns an error that wraps ErrExceeded. Call release once when the subscription ends.
func (m *Meter) Open(limits []access.Limit) (release func(), err error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, l := range limits {
		if l.Subscriptions > 0 && m.subscriptions[l.Scope] >= l.Subscriptions {
			return nil, fmt.Errorf("%w: %v is limited to %d subscriptions on each node: close one, or ask for a higher quota",
				ErrExceeded, l.Scope, l.Subscriptions)
		}
	}

	if m.subscriptions == nil {
		m.subscriptions = map[access.Scope]uint64{}
	}
	for _, l := range limits {
		m.subscriptions[l.Scope]++
	}

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		for _, l := range limits {
			m.subscriptions[l.Scope]--
			if m.subscriptions[l.Scope] == 0 {
				delete(m.subscriptions, l.Scope)
			}
		}
	}, nil
}
