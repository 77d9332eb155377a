package mqtt

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/mqtt/packet"
	"chorale/node/replica/registers"
	"chorale/node/service"

	"google.golang.org/protobuf/proto"
)

// This file has shared subscriptions (section 4.8.2). Each is a consumer group, whose members are the connections.
//
// MQTT acknowledges single messages, but a group commits one position per slot. So a member commits only up to its
// oldest flight (unacknowledged message). If it has sent 10, 11 and 12, and the client has acknowledged 10 and 12, it
// commits 10. After a crash, the next member gets 11 and 12.
//
// The loop is the connection's main goroutine, which sends the messages. The window is its limit on flights.

const (
	// shareSlots is how many members of a shared subscription can get messages at the same time.
	shareSlots = 16
	// maxShares limits the shared subscriptions of a session, and maxSharers the sessions of a shared subscription.
	maxShares, maxSharers = 16, 256
	// A member that acknowledges nothing for shareTimeout is disconnected, because it holds up its topics.
	shareTimeout = 30 * time.Second
	// renewEvery is how often a member looks at its client's progress.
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

// startShare makes the connection a member of a shared subscription's group.
func (c *conn) startShare(ctx context.Context, s *subscription) {
	ctx, s.Share.stop = context.WithCancel(ctx)
	m := &member{conn: c, subscription: s, changed: wait.NewSignal(), request: &api.JoinGroupRequest{
		Group: &api.GroupConfig{
			Name: groupName(s.Share.Name, s.Share.Start), Filters: []string{s.Filter}, Slots: shareSlots,
			Start: &api.GroupStart{Start: &api.GroupStart_AfterSeq{AfterSeq: s.Share.Start}},
		},
		MemberName: c.subscriptionName(), Timeout: api.Duration(2 * shareTimeout),
		MaxKeepAliveMillis: idleMillis, Deliver: true, AllowGaps: true,
	}}
	c.spawn(func() error { return m.run(ctx) })
}

func (c *conn) stopShare(s *subscription) {
	s.Share.stop()
	s.Share.stop = nil
}

// member passes the messages of a group's slots to the loop, as fast as the client's window allows. It commits a
// message only after the client has acknowledged it, and so a slot moves to another member only then. That keeps the
// order of each topic.
type member struct {
	conn         *conn
	subscription *subscription // only the loop may use it
	request      *api.JoinGroupRequest
	retry        retries
	changed      wait.Signal // a lease may need a commit

	mu     sync.Mutex // also guards the leases
	leases map[uint32]*lease
	served bool // the membership has got further than its first response
}

// lease is a slot that a member owns, and how far the client has got with it.
type lease struct {
	*member
	slot   uint32
	number uint64
	lost   atomic.Bool

	queued  int    // messages that the loop has yet to handle
	handled string // the position after the last message that it has handled
	open    []unacknowledged
	// committed is the position of the last commit, and renewed is its time.
	committed string
	renewed   time.Time
	// These say what the group has asked for.
	mustRenew, mustRelease bool
}

// unacknowledged is a flight of a lease.
type unacknowledged struct {
	seq    uint64
	before string // the position that may be committed until the flight ends
}

// advance notes that the loop has handled the next message, and whether the client must acknowledge it.
func (k *lease) advance(seq uint64, position string, inFlight bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if inFlight {
		k.open = append(k.open, unacknowledged{seq, k.handled})
	}
	k.handled = position
	k.queued--
	if len(k.open) == 0 {
		k.changed.Notify()
	}
}

func (k *lease) acknowledged(seq uint64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.open = slices.DeleteFunc(k.open, func(u unacknowledged) bool { return u.seq == seq })
	k.changed.Notify()
}

// due returns the commit that the lease needs now, or nil.
func (k *lease) due() *api.CommitRequest {
	k.mu.Lock()
	defer k.mu.Unlock()

	q := &api.CommitRequest{
		Group: k.request.Group.Name, Slot: k.slot, Lease: k.number, Position: k.handled,
		Release: k.mustRelease && k.queued+len(k.open) == 0,
	}
	if len(k.open) > 0 {
		q.Position = k.open[0].before
	}

	nothingNew := q.Position == k.committed && !q.Release && !k.mustRenew
	if nothingNew || k.lost.Load() {
		return nil
	}
	return q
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

// join serves one membership. One goroutine takes the responses, and this one commits.
func (m *member) join(ctx context.Context) (err error) {
	// The call outlives ctx until the last commit. Otherwise the next member would repeat what the client has got.
	inCall, leave := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	m.mu.Lock()
	m.leases, m.served = map[uint32]*lease{}, false
	m.mu.Unlock()

	go func() {
		defer close(ended)
		ended <- service.JoinShared.Do(inCall, m.conn.caller, m.request, func(r *api.JoinGroupResponse) error {
			if b := m.handle(r); b != nil {
				return m.conn.pass(inCall, b)
			}
			return nil
		})
	}()

	err = m.commitAll(ctx, ended)
	if ctx.Err() != nil {
		last, cancel := context.WithTimeout(inCall, commitWait)
		defer cancel()
		_ = m.commit(last) // otherwise the next member repeats the messages
	}

	leave()
	<-ended
	for _, k := range m.owned() {
		k.lost.Store(true)
	}
	if m.served {
		m.retry = retries{}
	}
	return err
}

// handle notes a response. It returns a batch if that has messages for the loop.
func (m *member) handle(r *api.JoinGroupResponse) *batch {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.served = r.Joined == nil
	if d := r.Delivered; d != nil {
		if k := m.leases[d.Slot]; k != nil && k.number == d.Lease && !k.lost.Load() {
			return k.take(d.Read)
		}
	}

	if r.Event == nil {
		return nil
	}
	slot := r.Event.Slot.GetNumber()
	switch k := m.leases[slot]; {
	case r.Event.Kind == api.SlotEvent_LEASED:
		m.leases[slot] = &lease{member: m, slot: slot, number: r.Event.Lease, renewed: time.Now()}
	case k == nil:
	case r.Event.Kind == api.SlotEvent_RENEW:
		k.mustRenew = true
	case r.Event.Kind == api.SlotEvent_RELEASE:
		k.mustRelease = true
	case r.Event.Kind == api.SlotEvent_LOST:
		k.lost.Store(true)
	}
	m.changed.Notify()
	return nil
}

// take returns the messages of a response as a batch, or nil. The caller holds k.mu.
func (k *lease) take(r *api.ReadResponse) *batch {
	if slices.ContainsFunc(r.Expired, func(e *api.Expired) bool { return e.Cause != api.CauseReplaced }) {
		k.conn.broker.counts.gaps.Add(1)
	}

	b := &batch{lease: k}
	for _, d := range r.Messages {
		b.messages = append(b.messages, fromDelivery(d))
		b.positions = append(b.positions, d.Position)
	}
	if len(b.messages) == 0 { // the loop skips a message without a topic, but notes its position
		b.messages, b.positions = []stored{{}}, []string{r.Position}
	}

	b.bytes = int64(proto.Size(r)) + b.structBytes()
	k.queued += len(b.messages)
	return b
}

// owned returns the leases that aren't lost.
func (m *member) owned() (leases []*lease) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for slot := range uint32(topic.MaxSlots) {
		if k := m.leases[slot]; k != nil && !k.lost.Load() {
			leases = append(leases, k)
		}
	}
	return leases
}

// commitAll commits what the client acknowledges, until the call or ctx ends, or the client holds up its topics.
func (m *member) commitAll(ctx context.Context, ended <-chan error) error {
	look := time.NewTicker(renewEvery)
	defer look.Stop()
	var last progress
	for lastAt := time.Now(); ; {
		select {
		case <-m.changed:
		case <-look.C:
			if now := m.progress(); now != last || !now.busy {
				last, lastAt = now, time.Now()
			} else if time.Since(lastAt) >= shareTimeout {
				return packet.Errorf(packet.QuotaExceeded,
					"the client holds up a shared subscription: it has acknowledged nothing for %v", shareTimeout)
			}
		case err := <-ended:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}

		if err := m.commit(ctx); err != nil {
			return err
		}
	}
}

// progress is a value that changes while a client works.
type progress struct {
	busy         bool   // the member waits for the client
	landed, sent uint64 // the connection's counts of ended flights, and of messages to the client
}

// progress returns the client's progress. It also marks the old leases of a busy member for renewal, because the member
// doesn't see the events that ask for that while the client's window is full.
func (m *member) progress() progress {
	m.mu.Lock()
	defer m.mu.Unlock()

	p := progress{landed: m.conn.landed.Load(), sent: m.conn.sent.Load()}
	for _, k := range m.leases {
		if !k.lost.Load() && k.queued+len(k.open) > 0 {
			p.busy = true
			if len(k.open) > 0 { // only acknowledgements count, not messages with QoS 0
				p.sent = 0
			}
		}
	}

	for _, k := range m.leases {
		k.mustRenew = k.mustRenew || (p.busy && time.Since(k.renewed) >= 2*renewEvery)
	}
	return p
}

// commit makes the commits that are due.
func (m *member) commit(ctx context.Context) error {
	for _, k := range m.owned() {
		q := k.due()
		if q == nil {
			continue
		}

		lost, err := m.tryCommit(ctx, q)
		if err != nil {
			return err
		}

		m.mu.Lock()
		k.committed = q.Position
		k.renewed = time.Now()
		k.mustRenew = false
		m.mu.Unlock()
		if lost || q.Release {
			k.lost.Store(true)
		}
	}
	return nil
}

// tryCommit repeats a commit while that may help.
func (m *member) tryCommit(ctx context.Context, q *api.CommitRequest) (lost bool, err error) {
	for retry := (retries{}); ; {
		briefly, cancel := context.WithTimeout(ctx, commitWait)
		_, err := service.CommitShared.Do(briefly, m.conn.caller, q)
		cancel()
		switch {
		case hasReason(err, api.ReasonLeaseLost):
			return true, nil
		case kindOf(err) == service.Timeout:
			return false, errBehind
		case err == nil || !retry.await(ctx, err):
			return false, err
		}
	}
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
