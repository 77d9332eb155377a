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
	"chorale/internal/jump"
	"chorale/internal/message"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// This file tracks the open subscriptions of a node, so that operators can see which are behind, and why. Delivery
// records the progress. The console's sampler calls Measure, which derives rates from it.

const (
	// A subscription is behind if it lags by more than behindLag messages, or hasn't moved between two calls of Measure.
	// An idle subscription is behind only if the client's program is slow to confirm what was sent.
	behindLag = 4096

	// A live subscription is behind only if the node has also spent more than slowFrame on its current frame. The lag
	// alone proves nothing, because it counts all topics. At 50,000 messages per second, a subscription that has waited
	// a second for its next message has a lag of 50,000, and has missed nothing.
	slowFrame = time.Second

	listedFilters = 10
)

// Subscription is the progress of one subscription. Set its exported fields before Subscriptions.Add. Its methods are
// cheap enough to call for each batch.
type Subscription struct {
	Identity        string // of the caller; no other one may report progress
	Client, Address string
	Filters         []string
	Opened          time.Time
	Until           uint64 // the last seq to deliver, or 0
	// Request has the options of the subscription. It must not change any more.
	Request *api.SubscribeRequest
	// Reports is true if the client says what its program has handled.
	Reports bool
	// InSlot is true if the subscription is limited to a slot.
	InSlot bool
	// Jumps are those of the stream. They are no lag.
	Jumps jump.List
	// Target is the position for which the client waits. It needn't be set.
	Target Target

	handling           handling // compares the client's reports with what was sent
	id                 uint64
	activity           atomic.Int32
	activeSince        atomic.Int64 // when the activity last stopped being IDLE, as the time since Opened
	live               atomic.Bool
	position, messages atomic.Uint64
	trend              trend // guarded by Subscriptions.mu
}

// trend is the state of a subscription at the last call of Measure, and how it has changed since the call before.
type trend struct {
	time                    time.Time
	position, end, messages uint64
	rate                    float64       // messages sent per second
	pace, growth            float64       // by how many seqs per second the position and the end have moved
	stuck                   time.Duration // how long the position hasn't moved although there was more to read
}

// Begin records what the node does next for the subscription, and returns the previous activity.
func (s *Subscription) Begin(a api.SubscriptionStatus_Activity) api.SubscriptionStatus_Activity {
	before := api.SubscriptionStatus_Activity(s.activity.Load())
	if before == api.SubscriptionStatus_IDLE && a != before {
		s.activeSince.Store(int64(time.Since(s.Opened))) // first, so that status never sees the time of an earlier frame
	}
	s.activity.Store(int32(a))
	return before
}

// SetLive records whether the subscription is live, or is catching up.
func (s *Subscription) SetLive(live bool) { s.live.Store(live) }

// Sent records that messages were sent, and the new position.
func (s *Subscription) Sent(messages int, position uint64) {
	s.messages.Add(uint64(messages))
	s.position.Store(position)
}

// Sending records that records are about to be sent. There must be at least one.
func (s *Subscription) Sending(records []byte) {
	if !s.Reports {
		return
	}
	var first, last uint64
	for r := range message.Records(records) {
		last = r.Seq()
		first = cmp.Or(first, last)
	}
	s.handling.send(first, last, time.Now())
}

// end returns the last seq that the subscription can deliver now.
func (s *Subscription) end(streamEnd uint64) uint64 {
	return min(cmp.Or(s.Until, streamEnd), streamEnd)
}

func (s *Subscription) measure(now time.Time, streamEnd uint64) {
	old := s.trend
	p := trend{time: now, position: s.position.Load(), end: s.end(streamEnd), messages: s.messages.Load()}
	if seconds := now.Sub(old.time).Seconds(); seconds > 0 && !old.time.IsZero() {
		p.rate = float64(p.messages-old.messages) / seconds
		p.pace = float64(s.Jumps.Count(old.position, p.position)) / seconds
		p.growth = float64(s.Jumps.Count(old.end, p.end)) / seconds
		if p.position < old.end && p.position == old.position {
			p.stuck = old.stuck + now.Sub(old.time)
		}
	}
	s.trend = p
}

func (s *Subscription) status(streamEnd uint64) *api.SubscriptionStatus {
	out := &api.SubscriptionStatus{
		Name: s.Request.GetName(), Client: s.Client, Address: s.Address, OpenTime: timestamppb.New(s.Opened),
		Filters: s.Filters[:min(len(s.Filters), listedFilters)], FilterCount: uint32(len(s.Filters)),
		Activity: api.SubscriptionStatus_Activity(s.activity.Load()),
		Position: s.position.Load(), Messages: s.messages.Load(), Rate: s.trend.rate,
	}

	// The position of an idle subscription trails the stream, because messages of other topics don't wake it.
	lag := s.Jumps.Count(out.Position, s.end(streamEnd))
	var stuck time.Duration
	if out.Position == s.trend.position {
		stuck = s.trend.stuck
	}
	activeFor := time.Since(s.Opened) - time.Duration(s.activeSince.Load())
	keepsUp := out.Activity == api.SubscriptionStatus_IDLE || (s.live.Load() && activeFor <= slowFrame)
	behind := !keepsUp && (lag > behindLag || stuck > 0)

	// What was sent, but not yet handled, is lag too. The program then sets the pace. The node's own pace would mislead,
	// because it fills the buffers of a slow client at once, and then sends nothing for many seconds.
	pace := s.trend.pace
	if s.Reports {
		handled, slow, silent := s.handling.state(out.Position, time.Now())
		if handled < out.Position {
			lag += s.Jumps.Count(handled, out.Position)
			stuck = silent
			pace = s.handling.pace(s.Jumps, time.Now())
		}
		behind = behind || slow
		out.Handled, out.Lag = &handled, new(uint64(0))
	}

	if behind {
		out.Lag = &lag
		out.Stuck = api.Duration(stuck)
	}
	if gain := pace - s.trend.growth; gain >= 1 {
		out.Left = api.Duration(int64(min(float64(out.GetLag())/gain*1e9, 1<<62)))
	}
	return out
}

func (s *Subscription) contains(text string) bool {
	has := func(field string) bool { return strings.Contains(field, text) }
	return has(s.Request.GetName()) || has(s.Client) || has(s.Address) || slices.ContainsFunc(s.Filters, has)
}

// Subscriptions is the set of a node's open subscriptions. The zero value is empty. It is safe for concurrent use.
type Subscriptions struct {
	mu     sync.Mutex
	open   map[uint64]*Subscription // by ID
	lastID uint64
}

// Add adds a subscription. streamEnd is the newest seq of the node. Add returns its ID for Report, and the time
// between two reports.
func (all *Subscriptions) Add(s *Subscription, streamEnd uint64) (id uint64, interval time.Duration) {
	s.measure(s.Opened, streamEnd)

	all.mu.Lock()
	defer all.mu.Unlock()
	if all.open == nil {
		all.open = map[uint64]*Subscription{}
	}
	all.lastID = max(all.lastID+1, uint64(s.Opened.UnixNano())) // so that a restarted node doesn't repeat IDs
	s.id = all.lastID
	all.open[s.id] = s

	start := s.position.Load()
	s.handling = handling{interval: reportInterval(len(all.open)), handled: start, last: start}
	return s.id, s.handling.interval
}

// Report records that a program has handled a subscription up to seq, and returns the time until the next report. The
// result ok is false unless the caller has such a subscription.
func (all *Subscriptions) Report(identity string, id, seq uint64) (interval time.Duration, ok bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	s := all.open[id]
	if s == nil || s.Identity != identity || !s.Reports {
		return 0, false
	}

	interval = reportInterval(len(all.open))
	s.handling.report(seq, interval, time.Now())
	return interval, true
}

// Remove removes a subscription.
func (all *Subscriptions) Remove(s *Subscription) {
	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.open, s.id)
}

// Measure updates the rates of all subscriptions. Call it once per Interval.
func (all *Subscriptions) Measure(now time.Time, streamEnd uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, s := range all.open {
		if now.Sub(s.trend.time) >= time.Second { // skip new subscriptions: a rate over less than a second is unreliable
			s.measure(now, streamEnd)
		}
	}
}

// List returns the subscriptions for which visible is true, and whose name, client, address or filters
// contain the search text. They are sorted with ByLag.
func (all *Subscriptions) List(
	visible func(*Subscription) bool, search string, limit int, streamEnd uint64,
) *api.ListSubscriptionsResponse {
	// Search without the lock, so that new subscriptions can start meanwhile. A search can be slow, because the filters of
	// a subscription can be megabytes long.
	all.mu.Lock()
	open := slices.Collect(maps.Values(all.open))
	all.mu.Unlock()

	out := &api.ListSubscriptionsResponse{}
	first := ranking[*api.SubscriptionStatus]{limit: limit, compare: ByLag}
	for _, s := range open {
		if !visible(s) || !s.contains(search) {
			continue
		}

		all.mu.Lock()
		status := s.status(streamEnd)
		all.mu.Unlock()
		first.add(status)
		out.Total++
		if status.GetLag() > 0 {
			out.Behind++
		}
	}
	out.Subscriptions = first.sorted()
	return out
}

// ByLag orders subscriptions by descending lag, and then by age.
func ByLag(a, b *api.SubscriptionStatus) int {
	return cmp.Or(cmp.Compare(b.GetLag(), a.GetLag()), a.OpenTime.AsTime().Compare(b.OpenTime.AsTime()))
}
