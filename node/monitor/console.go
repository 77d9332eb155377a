package monitor

import (
	"cmp"
	"context"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/replica"
)

// A costly result is reused for reuseFactor times as long as it took to compute. That time includes the waits on a busy
// node, hence the limit.
const reuseFactor, maxReuse = 20, time.Minute

// Console is what the console's reports keep between calls. Set the first two fields before the first call.
type Console struct {
	Replica *replica.Replica
	// Life ends when the node stops.
	Life context.Context

	History       History
	Subscriptions Subscriptions
	Traffic       Costly[Traffic]
	waste         Costly[*api.Waste]
}

// Costly caches a result that is expensive to compute. All callers share it, because no quota limits that work. It
// isn't safe for concurrent use.
type Costly[T any] struct {
	value   T
	Expires time.Time
}

// get returns the result, and computes it first if it has expired.
func (c *Costly[T]) get(compute func() (T, error)) (_ T, err error) {
	if start := time.Now(); !start.Before(c.Expires) {
		c.value, err = compute()
		if err == nil {
			c.Expires = time.Now().Add(min(reuseFactor*time.Since(start), maxReuse))
		}
	}
	return c.value, err
}

// Sample records the node's rates and latencies until ctx ends.
// It wakes at multiples of Interval, so that the samples of all nodes cover the same times.
func (c *Console) Sample(ctx context.Context, m *Metrics) {
	for wait.Sleep(ctx, time.Until(time.Now().Add(Interval*3/2).Truncate(Interval))) {
		m.Usage.Measure(time.Now())
		if !c.Replica.CaughtUp() { // replaying the log isn't publishing
			continue
		}

		r := m.Reading()
		r.Time = time.Now()
		r.LastSeq = c.Replica.State().End()
		r.Files = c.Replica.Catalog().Files()
		c.History.Add(r)
		c.Subscriptions.Measure(r.Time, r.LastSeq)
	}
}

// Browse sums up the node's topics that match some filters, by the next level below a prefix. That serves the console's
// topic browser. Only one call may run at a time.
func (c *Console) Browse(
	ctx context.Context, q *api.BrowseTopicsRequest, filters []string,
) (*api.BrowseTopicsResponse, error) {
	// Finish counting the traffic even if the caller gives up. Otherwise callers that cancel early could keep the node
	// from ever having a result to reuse.
	yield := c.Replica.Admission().InBackground(c.Life)
	traffic, err := c.Traffic.get(func() (Traffic, error) {
		return RecentTraffic(c.Life, c.Replica, c.Replica.Clock().Time(), yield)
	})
	if err != nil {
		return nil, err
	}

	topics, err := c.Replica.Catalog().TopicList(filters...)
	if err != nil {
		return nil, err
	}
	out, err := Browse(q, &pacedTopics{Topics: topics, ctx: ctx, yield: yield}, traffic)
	return out, cmp.Or(ctx.Err(), err)
}

// pacedTopics yields after every 256th topic. It has no more topics once its context has ended.
// To yield is to wait for a permit, so that a pass over millions of topics doesn't delay publishing and delivery.
type pacedTopics struct {
	Topics
	ctx   context.Context
	yield func()
	calls uint8
}

// At implements Topics.
func (p *pacedTopics) At(id uint32) (replica.Topic, bool) {
	if p.ctx.Err() != nil {
		return replica.Topic{}, false
	}

	p.calls++
	if p.calls == 0 {
		p.yield()
	}
	return p.Topics.At(id)
}

// Waste returns a recent result of MeasureWaste. Only one call may run at a time.
func (c *Console) Waste() (*api.Waste, error) {
	return c.waste.get(func() (*api.Waste, error) {
		topics, err := c.Replica.Catalog().TopicList(topic.Everything()...)
		if err != nil {
			return nil, err
		}
		return MeasureWaste(c.Life, c.Replica.Catalog(), topics, c.Replica.Admission().InBackground(c.Life))
	})
}
