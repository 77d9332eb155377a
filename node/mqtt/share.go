package mqtt

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/mqtt/packet"
	"chorale/node/registers"
	"chorale/node/service"
)

// This file has shared subscriptions (section 4.8.2). Each is a consumer group, whose members are the connections.

const (
	// shareSlots is how many members of a shared subscription can get messages at the same time.
	shareSlots = 16
	// maxShares limits the shared subscriptions of a session, and maxSharers the sessions of a shared subscription.
	maxShares, maxSharers = 16, 256
	// A member that acknowledges nothing for shareTimeout is disconnected, because it holds up its topics.
	shareTimeout = 30 * time.Second
	// renewEvery is how often a member renews its claims while it works on one batch.
	renewEvery = shareTimeout / 6
	// commitWait limits how long a member that leaves tries to commit.
	commitWait = 2 * time.Second
)

// share is the value of a shared subscription's register, as JSON. The subscription exists while one of its sessions
// has it. Sessions don't remove themselves from the list, so that their end needs no other register.
type share struct {
	Start    uint64   `json:"start"`    // the seq after which it began
	Sessions []string `json:"sessions"` // their names
}

// membership is a session's part in a shared subscription.
type membership struct {
	Name  string `json:"name"` // of the share's register, without the prefix; must be first, see Broker.hasShare
	Start uint64 `json:"start,omitzero"`

	stop context.CancelFunc // ends its member; nil after an UNSUBSCRIBE
}

// groupName returns the group of a share. A subscription that begins again gets a new group, and no old messages.
func groupName(share string, start uint64) string { return fmt.Sprintf("%s/%d", share, start) }

// shareOfGroup is the inverse of groupName.
func shareOfGroup(group string) string { return group[:strings.LastIndexByte(group, '/')] }

// hasShare reports whether the session with a name has a shared subscription. It doesn't decode the session, which
// would let a SUBSCRIBE cost megabytes of JSON. A client can't forge the text, because its quotes would be escaped.
func (b *Broker) hasShare(name, share string) bool {
	r, _ := b.backend.Register(registers.MQTTSessions + name)
	return bytes.Contains(r.Value, []byte(`"share":{"name":"`+share+`"`))
}

// enterShare returns the write that adds the session to a shared subscription. If no other session has that, it begins
// after the given seq.
func (c *conn) enterShare(s *subscription, end uint64) ([]message.Write, error) {
	b, key := c.broker, registers.MQTTShares+s.Share.Name
	r, _ := b.backend.Register(key)
	var next share
	if err := decode(r, &next); err != nil {
		return nil, err
	}
	next.Sessions = slices.DeleteFunc(next.Sessions, func(name string) bool {
		return name == c.name || !b.hasShare(name, s.Share.Name)
	})
	switch len(next.Sessions) {
	case 0:
		next.Start = end
	case maxSharers:
		return nil, packet.Errorf(packet.QuotaExceeded, "a shared subscription can have %d sessions", maxSharers)
	}
	next.Sessions = append(next.Sessions, c.name)
	s.Share.Start = next.Start
	return []message.Write{{Key: key, Value: registers.Encode(next), Expected: &r.Version}}, nil
}

// handover tells a member how far the client has got with a batch.
type handover struct {
	// Only the loop may use these two fields.
	subscription *subscription
	finished     []bool
	// done counts the messages at the start of the batch that need not be sent again.
	done    atomic.Int64
	allDone chan struct{}
}

// finish notes that a message was acknowledged, or needs no acknowledgement.
func (h *handover) finish(index int) {
	h.finished[index] = true
	done := int(h.done.Load())
	for done < len(h.finished) && h.finished[done] {
		done++
	}
	if h.done.Store(int64(done)); done == len(h.finished) {
		close(h.allDone)
	}
}

// startShare makes the connection a member of a shared subscription's group.
func (c *conn) startShare(ctx context.Context, s *subscription) {
	ctx, s.Share.stop = context.WithCancel(ctx)
	m := &member{conn: c, subscription: s, request: &api.JoinGroupRequest{
		Group: &api.GroupConfig{
			Name: groupName(s.Share.Name, s.Share.Start), Filters: []string{s.Filter}, Slots: shareSlots,
			Start: &api.GroupStart{Start: &api.GroupStart_AfterSeq{AfterSeq: s.Share.Start}},
		},
		MemberName: c.subscriptionName(), TimeoutMillis: uint64(2 * shareTimeout.Milliseconds()),
		StallAfterMillis: idleMillis, Deliver: true, AllowGaps: true,
	}}
	c.spawn(func() error { return m.run(ctx) })
}

func (c *conn) stopShare(s *subscription) {
	s.Share.stop()
	s.Share.stop = nil
}

// member takes the messages of a group's slots, one batch at a time. It commits a message only after the client has
// acknowledged it, and so a slot moves to another member only then. That keeps the order of each topic.
type member struct {
	conn         *conn
	subscription *subscription // only to be passed to the loop
	request      *api.JoinGroupRequest
	claims       map[uint32]uint64 // by slot
	retry        retries
}

// run returns nil when ctx ends.
func (m *member) run(ctx context.Context) error {
	for {
		err := m.join(ctx)
		if hasReason(err, api.ReasonNoGroup) { // an operator has deleted the group
			wait.Sleep(ctx, retryWait)
		} else if !m.retry.await(ctx, err) && ctx.Err() == nil {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// join serves one membership.
func (m *member) join(ctx context.Context) (err error) {
	// The call outlives ctx until the last commit. Otherwise the next member would repeat what the client has got.
	inCall, leave := context.WithCancel(context.WithoutCancel(ctx))
	responses, ended := make(chan *api.JoinGroupResponse), make(chan error, 1)
	m.claims = map[uint32]uint64{}
	go func() {
		defer close(ended)
		ended <- service.JoinShared.Do(inCall, m.conn.caller, m.request, func(r *api.JoinGroupResponse) error {
			select {
			case responses <- r:
				return nil
			case <-inCall.Done():
				return inCall.Err()
			}
		})
	}()
	for err == nil {
		select {
		case r := <-responses:
			err = m.handle(ctx, r)
		case err = <-ended:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	leave()
	<-ended
	return err
}

func (m *member) handle(ctx context.Context, r *api.JoinGroupResponse) error {
	if r.Joined == nil {
		m.retry = retries{}
	}
	if d := r.Delivered; d != nil && m.claims[d.Slot] == d.Claim {
		return m.deliver(ctx, d.Slot, d.Read)
	}
	switch slot := r.Event.GetSlot().GetNumber(); r.Event.GetKind() {
	case api.SlotEvent_CLAIMED:
		m.claims[slot] = r.Event.Claim
	case api.SlotEvent_RENEW:
		return m.commit(ctx, &api.CommitRequest{Slot: slot})
	case api.SlotEvent_RELEASE:
		defer delete(m.claims, slot)
		return m.commit(ctx, &api.CommitRequest{Slot: slot, Release: true})
	case api.SlotEvent_LOST:
		delete(m.claims, slot)
	}
	return nil
}

// deliver passes messages to the loop, and waits until the client has acknowledged them.
func (m *member) deliver(ctx context.Context, slot uint32, r *api.ReadResponse) error {
	if slices.ContainsFunc(r.Expired, func(e *api.Expired) bool { return e.Cause != api.CauseReplaced }) {
		m.conn.broker.counts.gaps.Add(1)
	}
	if len(r.Messages) == 0 {
		return m.commit(ctx, &api.CommitRequest{Slot: slot, Position: r.Position})
	}
	h := &handover{subscription: m.subscription, finished: make([]bool, len(r.Messages)), allDone: make(chan struct{})}
	b := &batch{handover: h}
	for _, d := range r.Messages {
		b.messages = append(b.messages, fromDelivery(d))
	}
	commitDone := func(ctx context.Context) error {
		q := &api.CommitRequest{Slot: slot}
		if done := h.done.Load(); done > 0 {
			q.Position = r.Messages[done-1].Position
		}
		return m.commit(ctx, q)
	}
	loop, renew := m.conn.batches, time.Tick(renewEvery)
	for progress, progressAt := m.progress(h, false), time.Now(); ; {
		select {
		case loop <- b:
			loop = nil
			continue
		case <-renew:
			if now := m.progress(h, loop == nil); now != progress {
				progress, progressAt = now, time.Now()
			} else if time.Since(progressAt) >= shareTimeout {
				return packet.Errorf(packet.QuotaExceeded,
					"the client holds up a shared subscription: it has acknowledged nothing for %v", shareTimeout)
			}
			if err := m.renew(ctx, commitDone); err != nil {
				return err
			}
			continue
		case <-h.allDone:
		case <-ctx.Done():
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitWait)
		defer cancel()
		if err := commitDone(ctx); kindOf(err) != service.Timeout {
			return err
		}
		return errBehind
	}
}

// progress returns a number that changes while the client works. Until the loop takes the batch, other messages count.
func (m *member) progress(h *handover, taken bool) uint64 {
	if taken {
		return uint64(h.done.Load())
	}
	return m.conn.sent.Load()
}

// renew commits, and then renews all claims. While the member works on a batch, it doesn't see the events that ask for
// that.
func (m *member) renew(ctx context.Context, commit func(context.Context) error) error {
	err := commit(ctx)
	for _, slot := range slices.Sorted(maps.Keys(m.claims)) {
		if err == nil {
			err = m.commit(ctx, &api.CommitRequest{Slot: slot})
		}
	}
	return err
}

// commit completes a request and makes it, unless the slot is lost.
func (m *member) commit(ctx context.Context, q *api.CommitRequest) error {
	q.Group, q.Claim = m.request.Group.Name, m.claims[q.Slot]
	for retry := (retries{}); q.Claim != 0; {
		_, err := service.CommitShared.Do(ctx, m.conn.caller, q)
		if hasReason(err, api.ReasonClaimLost) {
			delete(m.claims, q.Slot)
			break
		}
		if err == nil || !retry.await(ctx, err) {
			return err
		}
	}
	return nil
}

func fromDelivery(d *api.Delivery) stored {
	m := stored{seq: d.Seq, prev: d.Prev, topic: d.Topic, payload: d.Payload}
	for _, h := range d.Headers {
		if h.Key != "" {
			m.headers = append(m.headers, message.Header{Key: h.Key, Value: h.Value})
		}
	}
	return m
}
