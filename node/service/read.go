package service

import (
	"context"
	"errors"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/verify"
	"chorale/node/delivery"
	"chorale/node/quota"
	"chorale/node/recovery/subscription"
)

// reading is a Caller as package delivery sees it. It is a type of its own, because a Caller must export nothing.
type reading struct{ s *Caller }

func (r reading) Token() *access.Token        { return r.s.token }
func (r reading) Name() (who, address string) { return r.s.who, r.s.address }

func (r reading) CheckValid() error { return r.s.checkValid() }

func (r reading) CheckFilters(ctx context.Context, filters []string) error {
	return r.s.checkFilters(ctx, filters)
}

func (r reading) UseHold(ctx context.Context, q *api.SubscribeRequest) (*subscription.Hold, error) {
	return r.s.useHold(ctx, q)
}

func (r reading) Passed(ctx context.Context, slot *api.Slot) (*api.Passed, error) {
	return r.s.passed(ctx, slot)
}

func (r reading) ReportHandled(ctx context.Context, q *api.ReportHandledRequest) {
	_, _ = r.s.reportHandled(ctx, q) // the report only feeds the console
}

func (s *core) newDelivery() *delivery.Node {
	processors := delivery.SpareProcessors()
	n := &delivery.Node{
		Replica: s.replica, Metrics: s.metrics, Traces: s.options.Traces, Subscriptions: &s.console.Subscriptions,
		Meter: &s.meter, Life: s.life, Readable: s.readable, Cluster: s.cluster,
		Recoveries: delivery.NewLimiter(s.options.MaxRecoveries, s.replica.State().LastPublish),
		Computing:  quota.NewTurns(quota.Room{PerTeam: processors, Places: processors}),
	}
	if s.options.FairShare {
		n.Recoveries.Crowded = s.replica.Share().Crowded
	}
	return n
}

func (s *Caller) subscribe(ctx context.Context, q *api.SubscribeRequest, send func(*api.Frame) error) error {
	return s.delivery.Subscribe(ctx, reading{s}, q, send)
}

func (s *Caller) read(ctx context.Context, q *api.ReadRequest, send func(*api.ReadResponse) error) error {
	return s.delivery.Read(ctx, reading{s}, q, send)
}

func (s *Caller) get(ctx context.Context, q *api.GetRequest) (*api.Delivery, error) {
	return s.delivery.Get(ctx, reading{s}, q)
}

func (s *Caller) explain(ctx context.Context, q *api.SubscribeRequest, send func(*api.ExplainResponse) error) error {
	return s.delivery.Explain(ctx, reading{s}, q, seesSizes(s.token), send)
}

func (s *Caller) listTopics(
	ctx context.Context, q *api.ListTopicsRequest, send func(*api.ListTopicsResponse) error,
) error {
	if err := s.caughtUp(); err != nil {
		return err
	}
	return s.delivery.ListTopics(ctx, reading{s}, q.Filters, send)
}

// readError converts an error of package delivery. It returns nil for all others.
func readError(err error) error {
	if e, ok := errors.AsType[*delivery.GapError](err); ok {
		return newError(OutOfRange, api.ReasonExpired, e.Error(), verify.Details(e.Gap))
	}
	if e, ok := errors.AsType[*delivery.NoMessageError](err); ok {
		if e.Gap == nil {
			return newError(NotFound, "NO_MESSAGE", e.Text, nil)
		}
		return newError(OutOfRange, api.ReasonExpired, e.Text, verify.Details(*e.Gap))
	}
	if e, ok := errors.AsType[*delivery.DamageError](err); ok {
		return newError(Damaged, "DAMAGED", e.Error(), nil)
	}
	if e, ok := errors.AsType[*delivery.WhereError](err); ok {
		return newError(Invalid, "INVALID", e.Error(), map[string]string{"field": "where"})
	}
	if e, ok := errors.AsType[*delivery.CostError](err); ok {
		return newError(Invalid, api.ReasonTooCostly, e.Error(), map[string]string{"seq": fmt.Sprint(e.Seq)})
	}
	return nil
}
