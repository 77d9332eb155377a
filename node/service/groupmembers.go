package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/delivery"
	"chorale/node/groups"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// This file handles JoinGroup, the stream that keeps a client in a consumer group. A group divides its topics into
// slots, and a lease gives one slot to one member. Package groups rebalances the slots when members come and go. The
// stream tells the client about its leases. If the request says Deliver, it also carries the messages of those slots.

const (
	// leaseBytes is the memory for watching a slot: two goroutines, and a cursor that waits for the next message.
	leaseBytes = 32 << 10
	// slotReadBytes is the memory for reading a slot in the call of its member: a goroutine and a subscription.
	slotReadBytes = 16 << 10
)

func (s *Caller) joinGroup(
	ctx context.Context, q *api.JoinGroupRequest, send func(*api.JoinGroupResponse) error,
) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	defer context.AfterFunc(s.life, func() { end(nil) })()

	join := groups.Join{
		Group: q.Group.GetName(), ID: q.MemberId, Name: q.MemberName, Leases: map[int]uint64{}, AwaitMessage: s.awaitMessage,
		Timeout: cmp.Or(q.Timeout.AsDuration().Truncate(time.Millisecond), groups.DefaultTimeout),
	}
	join.Deliver = q.Deliver
	if err := join.Check(); err != nil {
		return err
	}
	if q.Deliver && len(q.Leases) > 0 {
		return fmt.Errorf("%w: a member that joins with deliver can't keep its earlier leases of slots (partitions): "+
			"leave out the field leases",
			replica.ErrInvalid)
	}
	for slot, lease := range q.Leases {
		if slot < topic.MaxSlots {
			join.Leases[int(slot)] = lease
		}
	}

	if q.OnlySlot != nil && s.hasLevel(raftfsm.Level2) { // an older node couldn't read the group any more
		join.OnlySlot = new(int(min(*q.OnlySlot, topic.MaxSlots)))
	}

	config, err := s.configToJoin(ctx, q)
	if err != nil {
		return err
	}
	join.Layout = config.Layout
	join.KeepLayout = q.KeepLayout
	join.FindStart = s.startOfAdded(ctx, q.Group.Start)
	join.Deletions = q.Deletions

	g, err := s.groups.State().Group(join.Group)
	if err != nil {
		return s.unavailable("this node hasn't applied the new group yet, because it lags behind the leader: try again")
	}
	if config.Filters != nil {
		g.Filters = config.Filters
	}
	metered, err := s.delivery.BeginRead(ctx, reading{s}, g.Filters) // a member counts as a subscription
	if err != nil {
		return err
	}
	defer metered.Release()
	if q.DeadLetter != "" {
		if err := s.useRoot(ctx, g.Name, q.DeadLetter, g.Filters); err != nil {
			return err
		}
	}

	membership, err := s.groups.Join(ctx, s.writeAtomic, s.mayRead, join)
	if err != nil {
		return err
	}
	s.metrics.GroupMembers.Add(1)
	defer s.metrics.GroupMembers.Add(-1)

	m := &member{
		caller: s, request: q, send: send, end: end, delivered: make(chan *api.SlotMessages),
		leases: map[int]context.CancelFunc{}, retrier: s.groups.Retrier(join, membership.ID, s.mailbox),
	}
	m.tasks.Go(func() { end(s.guard("JoinGroup", func() error { return m.retrier.Run(ctx, s.call, s.log) })) })
	m.tasks.Go(func() { // a client that doesn't read can block the handler, but must still lose its slots
		end(s.guard("JoinGroup", func() error { return membership.Run(ctx) }))
		// If this node is stopping or isn't ready, the member stays in the group, and can keep its slots at another node.
		membership.Close(ctx, s.life.Err() == nil && s.ready() == nil)
	})

	end(m.run(ctx, membership))
	m.tasks.Wait()
	s.call.Release(int64(len(m.leases)) * leaseBytes) // the call lasts until its last byte is sent
	return context.Cause(ctx)
}

// configToJoin returns what a member asks for, once its group exists.
func (s *Caller) configToJoin(ctx context.Context, q *api.JoinGroupRequest) (groups.Config, error) {
	config, err := s.groupConfig(ctx, q.Group)
	if err != nil {
		return config, err
	}
	if q.DeadLetter != "" { // a member that is refused must not create a group
		if err := checkRoot(s.token, q.DeadLetter, config.Filters); err != nil {
			return config, err
		}
	}
	if q.Again { // without filters, a group that was deleted meanwhile isn't created again
		return config, s.ensureGroup(ctx, groups.Config{Name: config.Name}, nil, false)
	}
	return config, s.ensureGroup(ctx, config, q.Group.Start, q.KeepLayout)
}

// member sends the responses of a JoinGroup call. Only the handler's goroutine sends.
type member struct {
	caller  *Caller
	request *api.JoinGroupRequest
	send    func(*api.JoinGroupResponse) error

	end   context.CancelCauseFunc // ends the call with an error
	tasks sync.WaitGroup          // the call's other goroutines

	// delivered has no buffer, so a slow client puts backpressure on the readers of its slots.
	delivered chan *api.SlotMessages
	retrier   *groups.Retrier // offers the dead letters that must be tried again

	// leases has an entry for each slot that the member has ever leased. The function ends the delivery.
	leases map[int]context.CancelFunc
}

func (m *member) run(ctx context.Context, membership *groups.Membership) error {
	s := m.caller
	out := &api.JoinGroupResponse{Joined: &api.Joined{
		ClusterId: s.cluster(), NodeId: membership.Node, MemberId: membership.ID,
		Timeout: api.Duration(membership.Timeout),
	}}
	silence := time.NewTimer(api.KeepAlive)
	defer silence.Stop()

	for {
		streams := s.metrics.Subscriptions.Load() + s.metrics.GroupMembers.Load()
		due, millis := delivery.NextKeepAlive(streams, m.request.MaxKeepAliveMillis)
		out.KeepAliveMillis = millis
		if err := m.send(out); err != nil {
			return err
		}

		silence.Reset(time.Until(due))
		out = &api.JoinGroupResponse{}
		var err error
		select {
		case <-membership.Told():
			if e, ok := membership.NextEvent(); ok {
				out.Event, err = m.follow(ctx, e)
			}
		case out.Delivered = <-m.delivered:
		case out.Retry = <-m.retrier.Offers:
		case <-silence.C:
			err = s.ready() // a node that is cut off can't lease slots, so it sends the member to another one
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return err
		}
	}
}

// follow starts or stops the delivery of a slot, and returns the event for the member.
func (m *member) follow(ctx context.Context, e groups.Event) (*api.SlotEvent, error) {
	number := e.Slot.Number
	out := &api.SlotEvent{
		Kind: api.SlotEvent_Kind(e.Kind), Lease: e.Lease,
		Slot: &api.Slot{Number: uint32(number), Count: uint32(e.Group.Slots()), KeyLevels: uint32(e.Group.KeyLevels)},
	}
	if e.Kind == groups.Renew {
		return out, nil
	}

	if stop, known := m.leases[number]; known {
		stop()
	} else if err := m.caller.call.ChargeMemory(leaseBytes); err != nil {
		return nil, err
	}
	m.leases[number] = func() {}
	if e.Kind != groups.Leased {
		return out, nil
	}

	out.Slot.Group, out.Slot.Lease = e.Group.Name, e.Lease
	m.retrier.Told(number, e.Lease)
	out.Filters = e.Group.Filters
	out.Position = e.Group.Resume(e.Slot, m.caller.cluster()).String()
	out.Seq = e.Slot.Position.Seq
	out.OneByOne = e.Slot.Failure.Part == api.PartBatch // a batch has hung, so the member must find the bad message
	if m.request.Deliver {
		m.leases[number] = m.deliver(ctx, out)
	}
	return out, nil
}

// deliver reads the messages of a lease in another goroutine. Nothing of the lease is sent after stop has returned.
func (m *member) deliver(ctx context.Context, leased *api.SlotEvent) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	q := &api.SubscribeRequest{
		Filters: leased.Filters, Slot: leased.Slot, Start: &api.SubscribeRequest_Position{Position: leased.Position},
		Text: m.request.Text, AllowGaps: m.request.AllowGaps,
	}

	s := m.caller
	scanned := leased.Seq
	permits := s.call.NewReader()
	pass := func(r *api.ReadResponse) error {
		scanned = r.ScannedSeq
		if !m.request.Deletions {
			r.Deletions = nil
		}
		if len(r.Messages)+len(r.Expired)+len(r.Deletions) == 0 && r.Throttled == "" {
			permits.End() // a read that waits for the object store must not hold up the other slots
			return nil
		}
		return permits.Pass(r, func() error {
			select {
			case m.delivered <- &api.SlotMessages{Slot: leased.Slot.Number, Lease: leased.Lease, Read: r}:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}

	m.tasks.Go(func() {
		defer close(done)
		err := s.call.While(slotReadBytes, func() error {
			return s.guard("JoinGroup", func() error { return s.delivery.ReadSlot(ctx, reading{s}, q, permits, pass) })
		})
		if e, ok := errors.AsType[*Error](s.toError(err)); ok && e.Reason == api.ReasonExpired {
			err = m.reportBlocked(ctx, leased, scanned+1, e)
		}
		if err != nil && ctx.Err() == nil {
			m.end(err)
		}
	})

	return func() {
		cancel()
		<-done
	}
}

// reportBlocked reports that a slot has reached a gap. The member's other slots continue.
func (m *member) reportBlocked(ctx context.Context, leased *api.SlotEvent, seq uint64, gap *Error) error {
	f := &api.Failure{Seq: seq, Gap: true, Reason: "messages have expired before the group has handled them"}
	f.Topic = gap.Details["topic"]
	_, err := m.caller.commit(ctx, &api.CommitRequest{
		Group: leased.Slot.Group, Slot: leased.Slot.Number, Lease: leased.Lease, Failure: f,
	})
	if errors.Is(err, groups.ErrLeaseLost) {
		return nil
	}
	return err
}

// watermarks returns how far the slot's group had got before its number of slots was changed. The reader skips those
// messages, so that none is handled twice. It is the value of api.Opened.Watermarks.
func (s *Caller) watermarks(ctx context.Context, slot *api.Slot) (*api.Watermarks, error) {
	if slot.GetGroup() == "" {
		return nil, nil
	}
	if err := s.checkMayChange(slot.Group); err != nil {
		return nil, err
	}

	if err := s.groups.AwaitLease(ctx, slot.Lease); err != nil {
		return nil, err
	}
	g, err := s.groups.State().Group(slot.Group)
	if err != nil {
		return nil, err
	}
	return g.WatermarksAfter(groups.Slot{}), nil // the subscription can begin before the slot's present position
}

// awaitMessage implements groups.Join.AwaitMessage. Each slot has its own goroutine.
func (s *Caller) awaitMessage(ctx context.Context, g groups.Group, slot int, after verify.Position) error {
	watched := delivery.WatchedSlot{Group: g.Name, Filters: g.Filters, Topics: g.Topics(slot), Deletions: g.Deletions}
	return s.guard("JoinGroup", func() error { return s.delivery.AwaitMessage(ctx, reading{s}, watched, after) })
}
