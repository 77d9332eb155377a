package service

import (
	"context"
	"fmt"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/admission/budget"
	"chorale/node/delivery"
	"chorale/node/monitor"
	"chorale/node/replica"
)

// This file passes the calls that read messages to package delivery, which calls back to check the caller's rights.
// Subscribe sends encoded frames, which the client decodes. Read sends decoded messages, for simpler clients.

// reading is a Caller as package delivery sees it. It is a type of its own, because a Caller must export nothing.
type reading struct{ s *Caller }

func (r reading) Token() *access.Token        { return r.s.token }
func (r reading) Name() (who, address string) { return r.s.who, r.s.address }

func (r reading) Usage() *monitor.UsageCounter { return r.s.usage }

func (r reading) CheckValid() error { return r.s.checkValid() }

func (r reading) Budget() *budget.Call { return r.s.call }

func (r reading) CheckFilters(filters []string) error { return checkFilters(r.s.token, filters) }

func (r reading) Watermarks(ctx context.Context, slot *api.Slot) (*api.Watermarks, error) {
	return r.s.watermarks(ctx, slot)
}

func (r reading) SlotCommitted(slot *api.Slot) uint64 {
	stored, _ := r.s.groups.State().Slot(slot.Group, int(slot.Number)) // an invalid slot counts as uncommitted
	return stored.Position.Seq
}

func (r reading) SlotWaits(ctx context.Context, slot *api.Slot, seq uint64) {
	_ = r.s.groups.NoteWaiting(ctx, slot.Group, int(slot.Number), slot.Lease, seq) // the next report follows soon
}

func (r reading) ReportHandled(ctx context.Context, q *api.ReportHandledRequest) {
	_, _ = r.s.reportHandled(ctx, q) // the report only feeds the console
}

func (s *core) newDelivery() *delivery.Node {
	return &delivery.Node{
		Replica: s.replica, Metrics: s.metrics, Traces: s.options.Traces, Subscriptions: &s.console.Subscriptions,
		Meter: &s.meter, Life: s.life, Readable: s.readable, Cluster: s.cluster,
		Admission: s.replica.Admission(),
	}
}

func (s *Caller) subscribe(ctx context.Context, q *api.SubscribeRequest, send func(*api.Frame) error) error {
	if err := q.CheckForStream(); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := s.restrictUserRead(q); err != nil {
		return err
	}
	if err := s.checkReadSpelling(ctx, q); err != nil {
		return err
	}
	return s.delivery.Subscribe(ctx, reading{s}, q, send)
}

func (s *Caller) read(ctx context.Context, q *api.SubscribeRequest, send func(*api.ReadResponse) error) error {
	if err := s.checkRead(ctx, q); err != nil {
		return err
	}
	return s.delivery.Read(ctx, reading{s}, q, send)
}

func (s *Caller) readBatches(ctx context.Context, q *api.SubscribeRequest, send func(*delivery.Response) error) error {
	acceptsPacked := q.AcceptPacked // which Read refuses
	q.AcceptPacked = false
	if err := s.checkRead(ctx, q); err != nil {
		return err
	}
	q.AcceptPacked = acceptsPacked
	return s.delivery.ReadBatches(ctx, reading{s}, q, send)
}

// checkRead checks the request of a Read, and limits it to what an end user may ask for.
func (s *Caller) checkRead(ctx context.Context, q *api.SubscribeRequest) error {
	if err := q.CheckForRead(); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := s.restrictUserRead(q); err != nil {
		return err
	}
	return s.checkReadSpelling(ctx, q)
}

func (s *Caller) get(ctx context.Context, q *api.GetRequest) (*api.Delivery, error) {
	return s.delivery.Get(ctx, reading{s}, q)
}

func (s *Caller) load(ctx context.Context, q *api.LoadRequest) (*api.LoadResponse, error) {
	return s.delivery.Load(ctx, reading{s}, q)
}

func (s *Caller) loadPage(ctx context.Context, q *api.TopicLoad) (*delivery.Page, error) {
	return s.delivery.LoadPage(ctx, reading{s}, q)
}

func (s *Caller) explain(ctx context.Context, q *api.SubscribeRequest, send func(*api.ExplainResponse) error) error {
	if err := q.CheckForStream(); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}

	// Blocks and files also hold the topics of other tenants.
	seesSizes := s.token.CheckSubscribe("**") == nil
	return s.delivery.Explain(ctx, reading{s}, q, seesSizes, send)
}

func (s *Caller) listTopics(
	ctx context.Context, q *api.ListTopicsRequest, send func(*api.ListTopicsResponse) error,
) error {
	return s.delivery.ListTopics(ctx, reading{s}, q.Filters, send)
}

var errNoSubscription = newError(NotFound, "NOT_FOUND",
	"this token has no open subscription with that ID: use the subscription_id of the current stream", nil)

// reportHandled handles ReportHandled, with which a subscriber says how far it has got, for the console.
func (s *Caller) reportHandled(ctx context.Context, q *api.ReportHandledRequest) (*api.ReportHandledResponse, error) {
	id, owner, ok := s.locateSubscription(q.SubscriptionId)
	if !ok {
		return nil, errNoSubscription
	}

	if owner == s.replica.ID() {
		interval, ok := s.console.Subscriptions.Report(s.token.Identity(), id, q.Seq)
		if !ok {
			return nil, errNoSubscription
		}
		return &api.ReportHandledResponse{ReportEvery: api.Duration(interval)}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	answer := new(api.ReportHandledResponse)
	q = knownFields(q)
	q.SubscriptionId = fmt.Sprintf("%d.%s", id, owner)
	return answer, s.forward(ctx, owner, "ReportHandled", q, answer)
}
