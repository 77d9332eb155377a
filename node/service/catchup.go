package service

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/api"
	"chorale/node/delivery"
	"chorale/node/replica"

	"github.com/hashicorp/raft"
)

// catchUpSubscription handles CatchUp: it returns the end of the stream, and makes a subscription send its position
// when it gets there.
//
// Only the node that has the subscription's stream answers, although any node could find the end. The client compares
// that seq with its position, so both must belong to one history. After a restore or a rollback, the stream can end
// before the position of a client that has yet to notice. That client has no open stream.
func (s *Caller) catchUpSubscription(ctx context.Context, q *api.CatchUpRequest) (*api.CatchUpResponse, error) {
	id, owner, ok := s.locateSubscription(q.SubscriptionId)
	if !ok {
		return nil, noStream("no node has a stream with that ID")
	}
	if owner != s.replica.ID() {
		return s.catchUpAt(ctx, owner, id)
	}

	sub := s.console.Subscriptions.Find(id)
	// A client's token can change while its stream stays open.
	if sub == nil || (sub.Identity != s.token.Identity() && checkFilters(s.token, sub.Filters) != nil) {
		return nil, noStream("this token has no open stream with that ID")
	}
	if sub.Until != 0 {
		return nil, fmt.Errorf("%w: a subscription with an end can't catch up: read it to its end", replica.ErrInvalid)
	}

	end, err := s.delivery.CatchUp(ctx, sub)
	if errors.Is(err, delivery.ErrBehind) { // clients repeat the call after this reason, and don't blame the node
		return nil, newError(NotFound, api.ReasonNoStream, err.Error()+": try again", nil)
	} else if err != nil {
		return nil, err
	}
	return &api.CatchUpResponse{Seq: end}, nil
}

// catchUpAt forwards CatchUp. If the other node fails, the client must not blame this one, but wait for a new stream.
func (s *Caller) catchUpAt(ctx context.Context, owner raft.ServerID, id uint64) (*api.CatchUpResponse, error) {
	answer := new(api.CatchUpResponse)
	q := &api.CatchUpRequest{SubscriptionId: fmt.Sprintf("%d.%s", id, owner)}
	limited, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()

	err := s.forward(limited, owner, "CatchUp", q, answer)
	if err != nil && !isKind(err, Invalid) {
		return nil, noStream(fmt.Sprintf("node %s has the stream, and can't answer (%v)", owner, err))
	}
	return answer, err
}

// locateSubscription returns the node that has a subscription, and its ID there. Behind a load balancer, a call can
// arrive at another node than the subscription. The result ok is false unless that is this node, or one to which this
// node may forward the call.
func (s *Caller) locateSubscription(subscriptionID string) (id uint64, owner raft.ServerID, ok bool) {
	id, node, ok := delivery.ParseSubscriptionID(subscriptionID)
	owner = raft.ServerID(node)
	if !ok || owner == s.replica.ID() {
		return id, owner, ok
	}

	isMember := slices.ContainsFunc(s.replica.Raft().Servers(), func(m raft.Server) bool { return m.ID == owner })
	return id, owner, isMember && !s.forwarded
}

func noStream(why string) error {
	return newError(NotFound, api.ReasonNoStream, why+": try again when the subscription has reconnected", nil)
}
