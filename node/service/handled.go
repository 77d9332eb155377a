package service

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chorale/api"

	"github.com/hashicorp/raft"
)

var errNoSubscription = newError(NotFound, "NOT_FOUND",
	"this token has no open subscription with that ID: use the subscription_id of the current stream", nil)

// reportHandled handles ReportHandled. Behind a load balancer, the call can arrive at another node than the
// subscription, so the ID names the node.
func (s *Caller) reportHandled(ctx context.Context, q *api.ReportHandledRequest) (*api.ReportHandledResponse, error) {
	number, node, _ := strings.Cut(q.SubscriptionId, ".")
	id, err := strconv.ParseUint(number, 10, 64)
	if err != nil {
		return nil, errNoSubscription
	}
	owner := raft.ServerID(node)
	if owner == s.replica.ID() {
		interval, ok := s.console.Subscriptions.Report(s.token.Identity(), id, q.Seq)
		if !ok {
			return nil, errNoSubscription
		}
		return &api.ReportHandledResponse{ReportEvery: api.Duration(interval)}, nil
	}
	if s.forwarded || !slices.ContainsFunc(s.replica.Raft().Servers(), func(m raft.Server) bool { return m.ID == owner }) {
		return nil, errNoSubscription
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	answer := new(api.ReportHandledResponse)
	q = &api.ReportHandledRequest{SubscriptionId: fmt.Sprintf("%d.%s", id, owner), Seq: q.Seq} // without unknown fields
	return answer, s.forward(ctx, owner, "ReportHandled", q, answer)
}
