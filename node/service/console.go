package service

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/pace"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/budget"
	"chorale/node/monitor"
	"chorale/node/quota"
	"chorale/node/replica"

	"golang.org/x/sync/singleflight"
)

const (
	defaultListed, maxListed = 100, 1000
	// nodeTimeout limits how long a call waits for the other nodes.
	nodeTimeout = 2 * time.Second
	// A costly result is reused for reuseFactor times as long as it took to compute.
	reuseFactor = 20
)

// consoleState is what the console's reports keep between calls.
type consoleState struct {
	history       monitor.History
	subscriptions monitor.Subscriptions
	// browsing allows one scan of the topics at a time, so that these scans use at most one processor.
	browsing *quota.Turns
	traffic  costly[monitor.Traffic] // guarded by browsing
	layouts  singleflight.Group
	waste    costly[*api.Waste] // guarded by layouts
}

// costly caches a result that is expensive to compute. All callers share it, because no quota limits that work. It
// isn't safe for concurrent use.
type costly[T any] struct {
	value   T
	expires time.Time
}

// get returns the result, and computes it first if it has expired.
func (c *costly[T]) get(compute func() (T, error)) (_ T, err error) {
	if start := time.Now(); !start.Before(c.expires) {
		c.value, err = compute()
		if err == nil {
			c.expires = time.Now().Add(reuseFactor * time.Since(start))
		}
	}
	return c.value, err
}

// Sample records the node's rates and latencies until ctx ends.
func (s *Service) Sample(ctx context.Context) error {
	for wait.Sleep(ctx, time.Until(time.Now().Add(monitor.Interval*3/2).Truncate(monitor.Interval))) {
		if !s.replica.CaughtUp() { // replaying the log isn't publishing
			continue
		}
		r := s.metrics.Reading()
		r.Time = time.Now()
		r.LastSeq = s.replica.State().End()
		r.Files = s.replica.Catalog().Files()
		s.console.history.Add(r)
		s.console.subscriptions.Measure(r.Time, r.LastSeq)
	}
	return nil
}

func (s *Caller) getCaller(_ context.Context, _ *api.GetCallerRequest) (*api.Token, error) {
	caller := describeToken(s.policy(), s.token)
	if s.person != nil {
		caller.Subject, caller.Person = s.person.Subject, s.person.Name
	}
	return caller, nil
}

// getOverview handles GetOverview. If another node asks, the answer describes only this one.
func (s *Caller) getOverview(ctx context.Context, q *api.GetOverviewRequest) (*api.Overview, error) {
	own, _ := s.getStatus(ctx, nil)
	self := &api.NodeOverview{
		Status: own, Samples: s.console.history.Since(time.Now().Add(-q.MaxAge.AsDuration())),
	}
	if s.forwarded {
		return &api.Overview{Nodes: []*api.NodeOverview{self}}, nil
	}
	var listing sync.WaitGroup
	var list *api.ListMembersResponse
	listing.Go(func() { list, _ = s.listMembers(ctx, &api.ListMembersRequest{}) })
	nodes := map[string]*api.NodeOverview{own.NodeId: self}
	// Ask with this node's own credentials. A node that is catching up can't check tokens, yet that is when its status
	// matters most. This is safe, because every token may see a node's status.
	q = &api.GetOverviewRequest{MaxAge: api.Duration(q.MaxAge.AsDuration())}
	askOthers(ctx, s.asNode(), "GetOverview", q, func(id string, answer *api.Overview, err error) {
		if err != nil {
			nodes[id] = &api.NodeOverview{Error: err.Error()}
		} else if len(answer.Nodes) > 0 {
			nodes[id] = answer.Nodes[0]
		}
	})
	listing.Wait()
	out := &api.Overview{NodeId: own.NodeId, LeaderId: list.LeaderId}
	// it hasn't joined yet
	if !slices.ContainsFunc(list.Members, func(m *api.Member) bool { return m.NodeId == own.NodeId }) {
		list.Members = append(list.Members, &api.Member{NodeId: own.NodeId})
	}
	for _, m := range list.Members {
		node := cmp.Or(nodes[m.NodeId], &api.NodeOverview{})
		node.Member = m
		out.Nodes = append(out.Nodes, node)
	}
	return out, nil
}

// checkList checks the parameters of a list, and returns the limit to use.
func checkList(search string, limit uint32) (uint32, error) {
	switch {
	case len(search) > topic.MaxBytes:
		return 0, fmt.Errorf("%w: search text of %d bytes: want at most %d", replica.ErrInvalid, len(search), topic.MaxBytes)
	case limit > maxListed:
		return 0, fmt.Errorf("%w: limit of %d: want at most %d", replica.ErrInvalid, limit, maxListed)
	}
	return cmp.Or(limit, defaultListed), nil
}

// listSubscriptions handles ListSubscriptions. If another node asks, the answer has only the subscriptions of this one.
func (s *Caller) listSubscriptions(
	ctx context.Context, q *api.ListSubscriptionsRequest,
) (*api.ListSubscriptionsResponse, error) {
	limit, err := checkList(q.Search, q.Limit)
	if err != nil {
		return nil, err
	}
	sees := s.policy().Oversees(s.token)
	out := s.console.subscriptions.List(func(sub *monitor.Subscription) bool {
		return sees(sub.Identity) && !(q.Plain && sub.InSlot)
	}, q.Search, int(limit), s.replica.State().End())
	for _, sub := range out.Subscriptions {
		sub.NodeId = string(s.replica.ID())
	}
	q = &api.ListSubscriptionsRequest{Search: q.Search, Limit: limit, Plain: q.Plain}
	askOthers(ctx, s, "ListSubscriptions", q, func(id string, answer *api.ListSubscriptionsResponse, err error) {
		if err != nil {
			out.SilentNodes = append(out.SilentNodes, id)
			return
		}
		out.Subscriptions = append(out.Subscriptions, answer.Subscriptions...)
		out.Total += answer.Total
		out.Behind += answer.Behind
	})
	slices.Sort(out.SilentNodes)
	slices.SortFunc(out.Subscriptions, monitor.ByLag)
	out.Subscriptions = out.Subscriptions[:min(len(out.Subscriptions), int(limit))]
	return out, nil
}

func (s *Caller) browseTopics(
	ctx context.Context, q *api.BrowseTopicsRequest,
) (_ *api.BrowseTopicsResponse, err error) {
	if err := s.caughtUp(); err != nil {
		return nil, err
	}
	q.Limit, err = checkList(q.Search, q.Limit)
	if err != nil {
		return nil, err
	}
	subtree := "**"
	if q.Prefix != "" {
		if err := topic.Validate(q.Prefix); err != nil {
			return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
		}
		subtree = q.Prefix + "/**"
	}
	filters, readable := []string{subtree}, s.token.Readable()
	inside := func(own string) bool { return q.Prefix == "" || topic.Overlap(own, subtree) }
	if (q.Prefix == "" || s.token.CheckSubscribe(subtree) != nil) && slices.ContainsFunc(readable, inside) {
		filters = readable
	}
	allowed, err := s.delivery.Admit(ctx, reading{s}, filters)
	if err != nil {
		return nil, err
	}
	defer allowed.Release()
	if err := allowed.Admit(ctx, s.replica.Catalog().ListingCost(filters...)); err != nil { // as in ListTopics
		return nil, err
	}
	turn, err := s.console.browsing.Take(ctx, allowed.Team(), 1)
	if err != nil {
		return nil, err
	}
	defer turn.End()
	if err := s.checkValid(); err != nil { // the call may have waited for a long time
		return nil, err
	}
	// Finish counting the traffic even if the caller gives up. Otherwise callers that cancel early could keep the node
	// from ever having a result to reuse.
	yield := pace.New(s.consoleRest)
	traffic, err := s.console.traffic.get(func() (monitor.Traffic, error) {
		return monitor.RecentTraffic(s.life, s.replica, s.replica.Clock().Time(), yield)
	})
	if err != nil {
		return nil, err
	}
	topics, err := s.replica.Catalog().TopicList(filters...)
	if err != nil {
		return nil, err
	}
	defer func(start time.Time) { budget.From(ctx).Spent(time.Since(start)) }(time.Now())
	out, err := monitor.Browse(q, &pacedTopics{Topics: topics, ctx: ctx, yield: yield}, traffic)
	return out, cmp.Or(ctx.Err(), err)
}

// consoleRest makes scans of all topics take three times as long while messages are being published; see package pace.
func (s *core) consoleRest() int {
	if s.delivery.Recoveries.Publishing() {
		return 2
	}
	return 0
}

// pacedTopics yields after every 256th topic. It has no more topics once its context has ended.
type pacedTopics struct {
	monitor.Topics
	ctx   context.Context
	yield func()
	calls uint8
}

// At implements monitor.Topics.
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

// getLayout handles GetLayout. The measurement continues even if the caller gives up, so a later call can
// use the result. If it fails, the layout has no waste: an operator needs the layout most when a file is damaged.
func (s *Caller) getLayout(ctx context.Context, q *api.GetLayoutRequest) (*api.Layout, error) {
	if err := s.caughtUp(); err != nil {
		return nil, err
	}
	result := s.console.layouts.DoChan("", func() (_ any, err error) {
		defer s.recoverPanic("GetLayout", &err)
		return s.console.waste.get(s.measureWaste)
	})
	select {
	case r := <-result:
		own, _ := s.getStatus(ctx, nil)
		l := monitor.Layout(s.replica.Catalog().FileStates(), q.Seq)
		l.NodeId = own.NodeId
		l.History = own.History
		if r.Err != nil {
			s.log.Warn("can't measure the waste of the layout", "error", r.Err)
		} else {
			l.Waste = r.Val.(*api.Waste)
		}
		return l, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s *core) measureWaste() (*api.Waste, error) {
	topics, err := s.replica.Catalog().TopicList(topic.Everything()...)
	if err != nil {
		return nil, err
	}
	return monitor.MeasureWaste(s.life, s.replica.Catalog(), topics, pace.New(s.consoleRest))
}
