package service

import (
	"context"
	"time"

	"chorale/api"
	"chorale/node/budget"
	"chorale/node/delivery"
	"chorale/node/quota"
)

const (
	// levelCost is the processor time for one level of a filter. A read parses its filters up to three times.
	levelCost = 5 * time.Microsecond
	// freeLevels is how many levels a read may have without paying. So an ordinary subscription never
	// waits for processor time.
	freeLevels = 64
	// slotCost is the processor time for describing or creating a slot, or for describing a member.
	slotCost = 20 * time.Microsecond
	// pairCost is the processor time for comparing two filters.
	pairCost = 50 * time.Nanosecond
	// nameCost is the processor time for deciding whether a listing includes a group.
	nameCost = 2 * time.Microsecond
	// reportCost is the processor time for a call that describes the node or the cluster.
	reportCost = 5 * time.Millisecond
	// publishStreamBytes is the memory for the queue of a publish stream, and for its second goroutine.
	publishStreamBytes = 8*maxPending + 8<<10
)

// resultBytes estimates the memory of a result that waits to be sent.
func resultBytes(r *api.PublishResponse) int64 {
	return int64((3+len(r.Outcomes))*budget.ListEntryBytes + len(r.Error.GetMessage()))
}

// counted wraps a function that takes responses, so that the call counts each one until the function returns.
func counted[R any](ctx context.Context, send func(*R) error) func(*R) error {
	call := budget.From(ctx)
	return func(response *R) error {
		return call.While(delivery.ResponseBytes(response), func() error { return send(response) })
	}
}

// identify makes the caller the owner of the call and its connection. A program that only borrows a node's certificate
// sends no Hello, and counts as an operator.
func (s *Caller) identify(ctx context.Context) {
	switch call := budget.From(ctx); {
	case call == nil:
	case s.node && s.sentHello:
		call.Identify(nil)
	default:
		team := s.policy().Team(s.token)
		call.Identify(&budget.Owner{
			Team: uint64(team.ID), Token: uint64(s.token.ID), Name: s.who, Operator: team.Operator(),
			Valid: func() bool { return s.checkValid() == nil },
		})
	}
}

// queues returns the places at which teams take turns, by their names in docs/reference/protection.md.
func (s *core) queues() map[string]*quota.Turns {
	all := map[string]*quota.Turns{
		"publish": s.replica.Share().Batches, "condition": s.replica.Share().Conditions,
		"recovery": s.delivery.Recoveries.Turns, "compute": s.delivery.Computing,
		"browse": s.browsing, "preview": s.previewing, "deletion": s.deleting,
	}
	if s.options.Budget != nil {
		all["start"] = s.options.Budget.Starts
	}
	return all
}

// awaitStart waits until a call may begin its work.
func awaitStart(ctx context.Context, r *rule) error {
	switch {
	case r.has(movesMessages):
		return budget.Await(ctx, budget.From(ctx).Start)
	case r.has(report):
		return budget.Pay(ctx, reportCost)
	}
	return budget.Pay(ctx, budget.CallCost)
}
