package monitor

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/access"
)

const (
	// A subscription is behind if it lags by more than behindLag messages, or hasn't moved between two calls of Measure.
	// An idle subscription is never behind.
	behindLag     = 4096
	listedFilters = 10
)

// Subscription is the progress of one subscription. Set its exported fields before Subscriptions.Add. Its methods are
// cheap enough to call for each batch.
type Subscription struct {
	Token           access.ID
	Client, Address string
	Filters         []string
	Opened          time.Time
	Until           uint64 // the last seq to deliver, or 0

	activity           atomic.Int32
	position, messages atomic.Uint64
	pace               pace // guarded by Subscriptions.mu
}

// pace is the state of a subscription at the last call of Measure, and how it has changed since the call before.
type pace struct {
	time                    time.Time
	position, end, messages uint64
	rate, gain              float64       // rate is messages sent per second; gain is how much the lag shrinks per second
	stuck                   time.Duration // how long the position hasn't moved although there was more to read
}

// Begin records what the node does next for the subscription, and returns the previous activity.
func (s *Subscription) Begin(a api.SubscriptionStatus_Activity) api.SubscriptionStatus_Activity {
	return api.SubscriptionStatus_Activity(s.activity.Swap(int32(a)))
}

// Sent records that messages were sent, and the new position.
func (s *Subscription) Sent(messages int, position uint64) {
	s.messages.Add(uint64(messages))
	s.position.Store(position)
}

// end returns the last seq that the subscription can deliver now.
func (s *Subscription) end(streamEnd uint64) uint64 {
	return min(cmp.Or(s.Until, streamEnd), streamEnd)
}

func (s *Subscription) measure(now time.Time, streamEnd uint64) {
	old := s.pace
	p := pace{time: now, position: s.position.Load(), end: s.end(streamEnd), messages: s.messages.Load()}
	if seconds := now.Sub(old.time).Seconds(); seconds > 0 && !old.time.IsZero() {
		p.rate = float64(p.messages-old.messages) / seconds
		p.gain = (float64(p.position-old.position) - float64(p.end-old.end)) / seconds
		if p.position < old.end && p.position == old.position {
			p.stuck = old.stuck + now.Sub(old.time)
		}
	}
	s.pace = p
}

func (s *Subscription) status(streamEnd uint64) *api.SubscriptionStatus {
	out := &api.SubscriptionStatus{
		Client: s.Client, Address: s.Address, OpenTime: s.Opened.UnixNano(),
		Filters: s.Filters[:min(len(s.Filters), listedFilters)], FilterCount: uint32(len(s.Filters)),
		Activity: api.SubscriptionStatus_Activity(s.activity.Load()),
		Position: s.position.Load(), Messages: s.messages.Load(), Rate: s.pace.rate,
	}
	// The position of an idle subscription trails the stream, because messages of other topics don't wake it.
	lag := max(s.end(streamEnd), out.Position) - out.Position
	var stuck time.Duration
	if out.Position == s.pace.position {
		stuck = s.pace.stuck
	}
	if out.Activity != api.SubscriptionStatus_IDLE && (lag > behindLag || stuck > 0) {
		out.Lag = lag
		out.StuckNanos = int64(stuck)
	}
	if s.pace.gain >= 1 {
		out.LeftNanos = int64(min(float64(out.Lag)/s.pace.gain*1e9, 1<<62))
	}
	return out
}

func (s *Subscription) contains(text string) bool {
	has := func(field string) bool { return strings.Contains(field, text) }
	return has(s.Client) || has(s.Address) || slices.ContainsFunc(s.Filters, has)
}

// Subscriptions is the set of a node's open subscriptions. The zero value is empty. It is safe for concurrent use.
type Subscriptions struct {
	mu   sync.Mutex
	open map[*Subscription]struct{}
}

// Add adds a subscription. streamEnd is the newest seq of the node.
func (all *Subscriptions) Add(s *Subscription, streamEnd uint64) {
	s.measure(s.Opened, streamEnd)
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.open == nil {
		all.open = map[*Subscription]struct{}{}
	}
	all.open[s] = struct{}{}
}

// Remove removes a subscription.
func (all *Subscriptions) Remove(s *Subscription) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.open, s)
}

// Measure updates the rates of all subscriptions. Call it once per Interval.
func (all *Subscriptions) Measure(now time.Time, streamEnd uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for s := range all.open {
		if now.Sub(s.pace.time) >= time.Second { // skip new subscriptions: a rate over less than a second is unreliable
			s.measure(now, streamEnd)
		}
	}
}

// List returns the subscriptions for which visible(Token) is true, and whose client, address or filters contain the
// search text. They are sorted with ByLag.
func (all *Subscriptions) List(
	visible func(access.ID) bool, search string, limit int, streamEnd uint64,
) *api.ListSubscriptionsResponse {
	// Search without the lock, so that new subscriptions can start meanwhile. A search can be slow, because the filters of
	// a subscription can be megabytes long.
	all.mu.Lock()
	open := slices.Collect(maps.Keys(all.open))
	all.mu.Unlock()
	out := &api.ListSubscriptionsResponse{}
	first := ranking[*api.SubscriptionStatus]{limit: limit, compare: ByLag}
	for _, s := range open {
		if !visible(s.Token) || !s.contains(search) {
			continue
		}
		all.mu.Lock()
		status := s.status(streamEnd)
		all.mu.Unlock()
		first.add(status)
		out.Total++
		if status.Lag > 0 {
			out.Behind++
		}
	}
	out.Subscriptions = first.sorted()
	return out
}

// ByLag orders subscriptions by descending lag, and then by age.
func ByLag(a, b *api.SubscriptionStatus) int {
	return cmp.Or(cmp.Compare(b.Lag, a.Lag), cmp.Compare(a.OpenTime, b.OpenTime))
}
