package client

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
)

// JoinGroup makes this process a member of a group until ctx ends. Most programs use Consume instead.
//
// It calls work in a new goroutine for each slot that the member gets. work subscribes, handles messages and commits,
// until Lease.Releasing is closed or its context ends. That context ends with ctx, or when the lease is lost. Two calls
// for the same slot overlap only if the first ignores the end of its context for GroupOptions.Timeout. JoinGroup
// keeps the leases alive, and continues on another node after a failure.
//
// JoinGroup returns after all calls of work have returned. If ctx has ended, the result is nil, unless the member never
// joined. If work fails, or returns before it was asked to, JoinGroup returns its result. The other errors are
// ErrInvalid, ErrDenied, ErrRefused, ErrNoGroup, ErrOutOfRange, ErrClosed, or ErrUnavailable as for Subscribe.
//
// A member that stops waits for its work for at most GroupOptions.Timeout before it leaves the group. Other members can
// then get its slots, even if a call of work hangs.
func (c *Client) JoinGroup(ctx context.Context, o GroupOptions, work func(context.Context, *Lease) error) error {
	request, err := c.joinRequest(o)
	if err != nil {
		return err
	}

	m := &groupMember{
		client: c, request: request, work: work, onJoined: o.OnJoined, waits: c.newWaiter(o.OnWait),
		leases: map[int]*Lease{},
	}
	m.working, m.stop = context.WithCancel(ctx)
	defer m.stop()

	// The member stays in the group until its work has made the last commits.
	connected, disconnect := context.WithCancel(c.ctx)
	defer disconnect()
	left := make(chan struct{})
	if err := c.start(func() {
		defer close(left)
		m.fail(m.stayJoined(connected))
	}); err != nil {
		return err
	}

	<-m.working.Done()
	m.mu.Lock()
	m.closed = true
	overdue := time.AfterFunc(m.timeout, disconnect) // work that hangs must not keep the member's slots from others
	m.mu.Unlock()

	m.tasks.Wait()
	overdue.Stop()
	disconnect()
	<-left

	if m.err == nil && !m.joined {
		return m.waits.withLastError(ctx.Err())
	}
	return m.err
}

func (c *Client) joinRequest(o GroupOptions) (*api.JoinGroupRequest, error) {
	config, err := o.config()
	if err != nil {
		return nil, err
	}
	if o.Timeout != 0 && o.Timeout.Milliseconds() <= 0 {
		return nil, fmt.Errorf("%w: timeout of %v: 1s to 10m are allowed", ErrInvalid, o.Timeout)
	}

	if o.Member == "" {
		o.Member = processName()
	}
	return &api.JoinGroupRequest{
		Group: config, MemberName: o.Member, MemberId: rand.Text()[:16], Timeout: api.Duration(o.Timeout),
		MaxKeepAliveMillis: uint64(c.nodes.patience.maxKeepAlive.Milliseconds()),
		Deletions:          o.Deletions, KeepLayout: o.KeepLayout, DeadLetter: o.deadLetter,
	}, nil
}

// processName returns the host name and the process ID.
func processName() string {
	host, _ := os.Hostname()
	return fmt.Sprintf("%.64s:%d", host, os.Getpid())
}

// groupMember is the state of one call of JoinGroup. The node decides which slots the member gets, and sends an event
// for each change. In a rebalance, it asks the member to release a slot: the work commits and returns, and the member
// then gives up the lease.
type groupMember struct {
	client   *Client
	work     func(context.Context, *Lease) error
	onJoined func()
	waits    *waiter
	working  context.Context // the parent of each lease's context
	stop     context.CancelFunc
	tasks    sync.WaitGroup

	// Only stayJoined uses these, until it returns.
	request *api.JoinGroupRequest
	joined  bool

	mu      sync.Mutex
	timeout time.Duration  // as the node has confirmed it
	leases  map[int]*Lease // the newest of each slot
	closed  bool           // no more tasks may start
	err     error          // the result of JoinGroup
}

// fail ends the work. The first error that isn't nil becomes the result.
func (m *groupMember) fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = cmp.Or(m.err, err)
	m.stop()
}

// stayJoined joins at one node after the other. It returns nil when ctx ends, unless the client was closed.
func (m *groupMember) stayJoined(ctx context.Context) error {
	r := m.client.nodes.streamRoute()
	for {
		n, err := m.client.nodes.next(ctx, r)
		if err == nil {
			err = m.join(ctx, n)
		}
		if m.client.ctx.Err() != nil {
			return fmt.Errorf("%w: the client", ErrClosed)
		}
		if ctx.Err() != nil {
			return nil
		}

		switch e := n.failure(err); {
		case !e.retry:
			return e.full()
		case e.kind == ErrThrottled:
			m.waits.throttle(e)
			wait.Sleep(ctx, e.retryAfter)
		default:
			if err := m.client.failed(n, e, m.waits); err != nil {
				return err
			}
		}
	}
}

// join makes one call of JoinGroup, and follows its responses. It returns why the call has ended.
func (m *groupMember) join(ctx context.Context, n *node) error {
	m.request.Leases = m.liveLeases()
	open := func(ctx context.Context) (grpc.ServerStreamingClient[api.JoinGroupResponse], error) {
		return n.groups.JoinGroup(ctx, m.request)
	}

	var refusal error
	err := receive(ctx, open, func(r *api.JoinGroupResponse) bool {
		switch {
		case r.Joined != nil:
			refusal = m.welcome(n, r.Joined)
		case r.Event != nil:
			refusal = m.follow(r.Event)
		case r.Retry != nil:
			m.retry(r.Retry)
		}
		return refusal == nil
	})
	return cmp.Or(refusal, err, errors.New("the node ended the stream"))
}

// welcome handles a node's confirmation that the member has joined.
func (m *groupMember) welcome(n *node, joined *api.Joined) error {
	if err := m.client.nodes.belongs(n, joined.ClusterId); err != nil {
		return err
	}

	m.client.nodes.worked(n)
	m.waits.serve(n.address)
	m.joined = true
	m.mu.Lock()
	m.timeout = joined.Timeout.AsDuration()
	m.mu.Unlock()

	m.request.Again = true // a failover must not create a deleted group again
	if m.onJoined != nil {
		m.onJoined()
	}
	return nil
}

// liveLeases returns the leases on which the member still works.
// The member lists them when it joins at another node, so that it can keep its slots through a failover.
func (m *groupMember) liveLeases() map[uint32]uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	live := map[uint32]uint64{}
	for slot, c := range m.leases {
		if c.owned.Err() == nil {
			live[uint32(slot)] = c.Token
		}
	}
	return live
}

// follow acts on an event. It doesn't block.
func (m *groupMember) follow(e *api.SlotEvent) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	c := m.leases[int(e.Slot.GetNumber())]
	switch {
	case e.Kind == api.SlotEvent_LEASED:
		return m.begin(e, c)
	case c == nil || c.Token != e.Lease: // the event isn't about the current lease
	case e.Kind == api.SlotEvent_LOST:
		c.end(ErrLeaseLost)
	case e.Kind == api.SlotEvent_RELEASE && !wait.Closed(c.releasing):
		close(c.releasing)
	case e.Kind == api.SlotEvent_RENEW:
		c.renew.Notify()
	}
	return nil
}

// begin starts the work on a new lease, as soon as that on the slot's former lease has ended. The caller holds the
// lock.
func (m *groupMember) begin(e *api.SlotEvent, former *Lease) error {
	if former != nil {
		former.end(ErrLeaseLost)
	}
	if m.closed {
		return nil
	}

	position, err := groupPosition(e.Position, e.Filters)
	if err != nil {
		return err
	}
	c := &Lease{
		Slot: int(e.Slot.GetNumber()), Token: e.Lease, Position: position, Filters: e.Filters,
		client: m.client, group: m.request.Group.Name, topics: e.Slot, timeout: m.timeout, waits: m.waits,
		releasing: make(chan struct{}), renew: wait.NewSignal(), done: make(chan struct{}), oneByOne: e.OneByOne,
	}
	c.progress = newProgress(position, c.call)
	c.deadLetter = m.request.DeadLetter
	c.retries = make(chan *api.Retry, 1)
	c.owned, c.end = context.WithCancelCause(m.client.ctx) // outlives m.working, so that the last commit is possible
	m.leases[c.Slot] = c

	m.tasks.Go(c.keepAlive)
	m.tasks.Go(func() {
		defer close(c.done)
		defer c.end(nil)
		if former != nil {
			select {
			case <-former.done:
			case <-time.After(c.timeout): // work that hangs must not hold up the slot after a skip
			}
		}
		m.run(c)
	})
	return nil
}

// run calls the program's work for a lease, and acts on the result.
func (m *groupMember) run(c *Lease) {
	ctx, cancel := context.WithCancelCause(m.working)
	defer cancel(nil)
	defer context.AfterFunc(c.owned, func() { cancel(context.Cause(c.owned)) })()
	if c.owned.Err() != nil || ctx.Err() != nil {
		return
	}

	err := m.work(ctx, c)
	if err == nil && ctx.Err() == nil && wait.Closed(c.releasing) {
		if err = c.call(ctx, &api.CommitRequest{Release: true}); err == nil {
			return
		}
	}

	interrupted := ctx.Err() != nil && (err == nil || errors.Is(err, ctx.Err()))
	lost := errors.Is(err, ErrLeaseLost) && c.owned.Err() != nil // otherwise the error is about another lease
	if !interrupted && !lost {
		m.fail(err)
	}
}
