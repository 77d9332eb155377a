package service

import (
	"context"
	"net"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/monitor"
)

// This file says to which tenant the work for a caller counts, and reports the busiest tenants. Authenticate counts the
// calls, Caller.published the batches, and package delivery the reads.

// These names stand in for a tenant.
const (
	clusterTenant         = "(cluster)" // the nodes' own work, such as copying data files
	unauthenticatedTenant = "(unauthenticated)"
)

// startCounting sets s.usage, and counts the caller's call. The caller may have been refused.
func (s *Caller) startCounting() {
	// A caller without a token has sentHello only if it is a node; see core.unrecognized.
	fromNode := s.forwarded || (s.sentHello && (s.node || s.token == nil))
	host, _, _ := net.SplitHostPort(s.address)

	name := monitor.ClientName{Who: s.who, Host: host}
	switch {
	case s.token != nil && s.token != access.Root:
		name.Tenant = s.policy().Tenant(s.token).Name
	case fromNode:
		name.Tenant = clusterTenant
		name.Who = "node"
	case s.token == nil:
		name.Tenant = unauthenticatedTenant
		name.Who = "caller"
	default: // the caller has all rights without a token, so only its address tells it from others
		name.Tenant = "host " + host
	}
	s.usage = s.metrics.Usage.Counter(name)

	if !fromNode { // a forwarded call has counted on the node that the client has called
		s.usage.Add(monitor.Calls, 1)
	}
}

// published records the result of a batch. A nil failure means that the batch was acknowledged.
func (s *Caller) published(batchBytes int, took time.Duration, failure *api.PublishError) {
	s.metrics.Published(batchBytes, took, failure)
	if !s.forwarded {
		s.usage.Add(monitor.PublishedBytes, int64(batchBytes))
	}
}

// listTenants handles ListTenants. If another node asks, the answer describes only this one.
func (s *Caller) listTenants(ctx context.Context, _ *api.ListTenantsRequest) (*api.ListTenantsResponse, error) {
	out := &api.ListTenantsResponse{Tenants: s.metrics.Usage.Report(time.Now())}
	for _, t := range out.Tenants {
		t.NodeId = string(s.replica.ID())
	}

	// Ask with this node's own credentials, because an overloaded node may be too far behind to check tokens. This is
	// safe, because each caller of ListTenants may see all tenants.
	asker := s.asNode()
	asker.forwarded = s.forwarded
	askOthers(ctx, asker, "ListTenants", &api.ListTenantsRequest{},
		func(id string, answer *api.ListTenantsResponse, err error) {
			if err != nil {
				out.SilentNodes = append(out.SilentNodes, id)
				return
			}
			out.Tenants = append(out.Tenants, answer.Tenants...)
		})

	slices.Sort(out.SilentNodes)
	slices.SortFunc(out.Tenants, monitor.ByLoad)
	return out, nil
}
