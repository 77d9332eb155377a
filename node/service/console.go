package service

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/monitor"
	"chorale/node/replica"
)

// This file has the reports of the web console. Package monitor computes the figures of one node. For a report about
// the cluster, the node that was called asks all others and merges their answers. It names the nodes that don't answer
// instead of failing, because operators need the reports most during an outage.

const (
	defaultListed, maxListed = 100, 1000
	// nodeTimeout limits how long a call waits for the other nodes.
	nodeTimeout = 2 * time.Second
)

// getOverview handles GetOverview. If another node asks, the answer describes only this one.
func (s *Caller) getOverview(ctx context.Context, q *api.GetOverviewRequest) (*api.Overview, error) {
	own, _ := s.getStatus(ctx, nil)
	self := &api.NodeOverview{
		Status: own, Samples: s.console.History.Since(time.Now().Add(-q.MaxAge.AsDuration())),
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
	q = knownFields(q)
	q.MaxAge = api.Duration(q.MaxAge.AsDuration()) // it can have unknown fields of its own
	askOthers(ctx, s.asNode(), "GetOverview", q, func(id string, answer *api.Overview, err error) {
		if err != nil {
			nodes[id] = &api.NodeOverview{Error: err.Error()}
		} else if len(answer.Nodes) > 0 {
			nodes[id] = answer.Nodes[0]
			s.hideSizes(nodes[id].Status)
		}
	})
	listing.Wait()

	out := &api.Overview{NodeId: own.NodeId, LeaderId: list.LeaderId}
	// A node that hasn't joined yet is no member, but its console must still show it.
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
	out := s.console.Subscriptions.List(func(sub *monitor.Subscription) bool {
		return sees(sub.Identity) && !(q.Plain && sub.InSlot)
	}, q.Search, int(limit), s.replica.State().End())
	for _, sub := range out.Subscriptions {
		sub.NodeId = string(s.replica.ID())
	}

	q = knownFields(q)
	q.Limit = limit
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

	// A caller that may read only a part of the subtree sees that part, instead of being refused.
	filters := []string{subtree}
	readable := s.token.Readable()
	inside := func(own string) bool { return q.Prefix == "" || topic.Overlap(own, subtree) }
	if (q.Prefix == "" || s.token.CheckSubscribe(subtree) != nil) && slices.ContainsFunc(readable, inside) {
		filters = readable
	}

	metered, err := s.delivery.BeginRead(ctx, reading{s}, filters)
	if err != nil {
		return nil, err
	}
	defer metered.Release()
	cost := s.replica.Catalog().ListingCost(filters...) // as in ListTopics
	if err := metered.Wait(ctx, cost, nil); err != nil {
		return nil, err
	}
	metered.Charge(cost)

	if err := s.browsing.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.browsing.Release(1)
	if err := s.checkValid(); err != nil { // the call may have waited for a long time
		return nil, err
	}
	return s.console.Browse(ctx, q, filters)
}

// getLayout handles GetLayout. The measurement continues even if the caller gives up, so a later call can
// use the result. If it fails, the layout has no waste: an operator needs the layout most when a file is damaged.
func (s *Caller) getLayout(ctx context.Context, q *api.GetLayoutRequest) (*api.Layout, error) {
	if err := s.caughtUp(); err != nil {
		return nil, err
	}

	result := s.layouts.DoChan("", func() (_ any, err error) {
		defer s.recoverPanic("GetLayout", &err)
		return s.console.Waste()
	})
	select {
	case r := <-result:
		own, _ := s.getStatus(ctx, nil)
		l := monitor.Layout(s.replica.Catalog().FileStates(), q.Seq)
		l.NodeId = own.NodeId
		l.History = own.History
		if r.Err != nil {
			s.log.Warn("can't measure the read amplification (waste) of the data files for chorale explain --layout",
				"error", r.Err)
		} else {
			l.Waste = r.Val.(*api.Waste)
		}
		return l, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
