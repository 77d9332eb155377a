package client

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// This file tells a silent node from a busy one, for all calls and streams. client/DESIGN.md has the rule
// and its reasons.
//
// A timeout can't do that: a short one makes a crowd hop between busy nodes, and a long one never expires for a caller
// with a shorter deadline. So the client asks. For example, a node freezes just before a call with a deadline of 0.5 s:
//
//	0.5 s   The caller gives up. That says nothing about the node, but the client still expects to hear from it.
//	1.5 s   Nothing has arrived on the connection. The client sends a ping, which even a busy node answers.
//	2.25 s  Still nothing. The client pings another node, the witness, which answers.
//	3 s     Still nothing. The client closes the connection, so all its calls and streams fail over.
//
// Without the witness, a client whose own network or process has paused would leave a healthy node. While a connection
// is being made, its handshake is the ping; see choose.go.

var errStalled = errors.New("no answer in time")

// patience has the times of the rule. The comments give the defaults.
type patience struct {
	stallAfter   time.Duration // 3 s: for the answer to a check of the state
	quiet        time.Duration // 1.5 s: from the last sign of life to the ping
	step         time.Duration // 0.75 s: from the ping to asking a witness, and from its answer to leaving the node
	late         time.Duration // 0.5 s: from a missed keep-alive to the ping
	maxExtra     time.Duration // 9 s: what a slow node can gain for each step
	maxKeepAlive time.Duration // 3.5 s: the longest pause that the client allows an idle stream
	dead         time.Duration // 9 s: for a ping without a witness, and for a keep-alive of a node that answers pings
	lost         time.Duration // 36 s: for an answer through a proxy that answers pings
}

func newPatience(stallAfter time.Duration) patience {
	stallAfter = min(stallAfter, 365*24*time.Hour) // its multiples must not overflow
	return patience{
		stallAfter:   stallAfter,
		quiet:        stallAfter / 2,
		step:         stallAfter / 4,
		late:         stallAfter / 6,
		maxExtra:     3 * stallAfter,
		maxKeepAlive: stallAfter + stallAfter/6,
		dead:         3 * stallAfter,
		lost:         12 * stallAfter,
	}
}

// heardConn counts each byte as a sign of life, because a whole response can take long on a slow link. A response
// that gRPC hands over is no such sign: it may have been waiting for a slow reader since before the node froze.
type heardConn struct {
	net.Conn
	channel *channel
}

func (c heardConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.channel.hear()
	}
	return n, err
}

func (c *channel) hear()              { c.heard.Store(int64(time.Since(c.created))) }
func (c *channel) heardAt() time.Time { return c.created.Add(time.Duration(c.heard.Load())) }

// slowness is a recent delay of a node's handshake or ping.
type slowness struct {
	extra time.Duration
	until time.Time
}

// noteDelay gives a node that was slow to answer more time for a while. Otherwise the pings and the witnesses of a
// crowd would take the processors that its calls are waiting for, and ever more pings would be late.
//
// For example, after a handshake of 1 s, each step of the rule takes 2 s longer for the next 10 s.
func (c *channel) noteDelay(delay time.Duration) {
	if extra := min(2*delay, c.link.nodes.patience.maxExtra); extra >= c.extra() {
		c.slowness.Store(&slowness{extra: extra, until: time.Now().Add(5 * extra)})
	}
}

// extra returns how much longer each step of the rule takes for this node.
func (c *channel) extra() time.Duration {
	if s := c.slowness.Load(); s != nil && time.Now().Before(s.until) {
		return s.extra
	}
	return 0
}

// expectation follows what a node owes one call or stream. It is safe for concurrent use.
type expectation struct {
	channel *channel
	ctx     context.Context // of the call
	cancel  context.CancelCauseFunc
	lost    time.Duration // patience.lost, unless the call has asked for more

	mu        sync.Mutex
	owed      int           // responses
	since     time.Time     // when the wait for the next one began
	keepAlive time.Duration // the stream's longest pause, or 0 if the node has promised none
	timer     *time.Timer
}

// slowAnswer is the option of a call whose answer can take that long.
type slowAnswer struct {
	grpc.EmptyCallOption
	limit time.Duration
}

func (c *channel) newExpectation(ctx context.Context, options []grpc.CallOption) *expectation {
	e := &expectation{channel: c, lost: c.link.nodes.patience.lost}
	e.ctx, e.cancel = context.WithCancelCause(ctx)
	for _, o := range options {
		if slow, ok := o.(slowAnswer); ok {
			e.lost = max(e.lost, slow.limit)
		}
	}
	return e
}

// expect notes that the node owes one more response.
func (e *expectation) expect() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.owed++
	if e.owed == 1 {
		e.restart()
	}
}

// settle notes how the wait for a response has ended, and returns the call's error.
func (e *expectation) settle(response any, err error) error {
	e.mu.Lock()
	defer e.mu.Unlock()

	if err == nil {
		if response != nil && e.channel.socket.Load() == nil { // credentials in Options.DialOptions bypass heardConn
			e.channel.hear()
		}
		if r, ok := response.(interface{ GetKeepAliveMillis() uint64 }); ok {
			e.keepAlive = max(api.KeepAlive, time.Duration(r.GetKeepAliveMillis())*time.Millisecond)
		}
		e.owed--
		e.restart()
		return nil
	}

	// If the caller has given up on an answer, the timer runs on. Otherwise short deadlines would hide a silent node.
	code := status.Code(err)
	gaveUp := code == codes.Canceled || code == codes.DeadlineExceeded
	unanswered := gaveUp || code == codes.Aborted // see onceIfUnsafe
	if !unanswered || e.keepAlive > 0 {
		e.owed = 0
		e.restart()
	}

	endedHere := e.channel.silent.Load() || context.Cause(e.ctx) == errStalled
	if endedHere && (gaveUp || code == codes.Unavailable) {
		return errStalled
	}
	return err
}

// restart begins the wait for the next response, if one is owed. The caller holds the lock.
func (e *expectation) restart() {
	if e.owed <= 0 {
		if e.timer != nil {
			e.timer.Stop()
		}
		return
	}

	e.since = time.Now()
	if e.timer == nil {
		e.timer = time.AfterFunc(e.quiet(), e.check)
	} else {
		e.timer.Reset(e.quiet())
	}
}

// quiet returns how long the node may send nothing before it gets a ping. The caller holds the lock.
func (e *expectation) quiet() time.Duration {
	p := e.channel.link.nodes.patience
	if e.keepAlive > 0 {
		return e.keepAlive + p.late
	}
	return p.quiet
}

// check runs while a response is late.
func (e *expectation) check() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.owed <= 0 {
		return
	}

	// The longer a call has been waiting for a node that answers, the rarer its pings are.
	heardAt := e.channel.heardAt()
	queued := min(heardAt.Sub(e.since), e.channel.link.nodes.patience.dead)
	untilPing := max(e.quiet(), queued) + e.channel.extra() - time.Since(heardAt)
	if untilPing <= 0 {
		e.channel.suspect()
		untilPing = e.quiet()
	}

	if e.isLost() {
		e.cancel(errStalled)
	}
	if e.ctx.Err() == nil {
		e.timer.Reset(min(untilPing, e.quiet()))
	}
}

// isLost covers the cases in which a ping says nothing about this call. The caller holds the lock.
func (e *expectation) isLost() bool {
	l, waited := e.channel.link, time.Since(e.since)
	switch {
	case e.keepAlive > 0: // even a busy node sends keep-alives
		return waited >= e.keepAlive+l.nodes.patience.dead
	case l.direct.Load() && e.channel.GetState() == connectivity.Ready:
		return false
	}
	// A proxy may pass the ping to another node than the call. And a connection that is being shut down takes no pings.
	return waited >= e.lost
}

// watchedStream is a stream with an expectation. If it has many requests, each gets one response. Otherwise a response
// is owed only while the caller waits for it, so a slow reader doesn't look like a silent node.
type watchedStream struct {
	grpc.ClientStream
	*expectation
	manyRequests bool
}

func (s watchedStream) Header() (metadata.MD, error) {
	s.expect()
	header, err := s.ClientStream.Header()
	if header == nil && err == nil { // the stream has failed, and RecvMsg settles that
		return nil, nil
	}
	return header, s.settle(nil, err)
}

func (s watchedStream) SendMsg(q any) error {
	if s.manyRequests {
		s.expect()
	}
	return s.ClientStream.SendMsg(q)
}

func (s watchedStream) RecvMsg(response any) error {
	if !s.manyRequests {
		s.expect()
	}
	return s.settle(response, s.ClientStream.RecvMsg(response))
}

// suspect finds out in the background whether the node is silent, unless the client is already doing so.
func (c *channel) suspect() {
	if c.GetState() != connectivity.Ready || c.suspected.Swap(true) {
		return
	}

	_ = c.link.nodes.client.start(func() { // fails only if the client is closed
		ctx, cancel := context.WithCancel(c.link.nodes.client.ctx)
		defer cancel()

		began := time.Now()
		silent := c.isSilent(ctx)
		c.noteDelay(time.Since(began))
		c.conclude(silent)
	})
}

// isSilent pings the node, and asks a witness if the answer is late. The caller must cancel ctx afterwards.
func (c *channel) isSilent(ctx context.Context) bool {
	s := c.link.nodes
	before := c.heard.Load()
	unanswered, answered := context.WithCancel(ctx)
	defer answered()
	s.client.running.Go(func() {
		// A health check needs no token, no permit and no disk. Its result doesn't matter: if the connection breaks, its
		// calls fail by themselves.
		_, _ = health.NewHealthClient(c).Check(unanswered, &health.HealthCheckRequest{})
		answered()
	})
	staysQuiet := func(d time.Duration) bool { return wait.Sleep(unanswered, d) && c.heard.Load() == before }

	step := s.patience.step + c.extra()
	if !staysQuiet(step) {
		return false
	}

	// One witness at a time, because in a crowd each new connection makes things worse.
	witnesses := s.witnesses(c.link.node)
	answers := make(chan time.Duration, len(witnesses))
	giveUp := time.Now().Add(s.patience.dead - 2*s.patience.step)
	for c.heard.Load() == before && time.Now().Before(giveUp) {
		if len(witnesses) > 0 {
			witness := witnesses[0]
			witnesses = witnesses[1:]
			s.client.running.Go(func() { c.askWitness(ctx, witness, answers) })
		}

		select {
		case took := <-answers: // if the witness was slow, the node gets as long again
			return staysQuiet(max(step, took))
		case <-unanswered.Done():
			return false
		case <-time.After(2 * step):
		}
	}
	return staysQuiet(step) // a process that has been paused must first read what has arrived
}

// witnesses returns the other nodes. Those that work come first, and among them the connected ones.
func (s *nodes) witnesses(suspect *node) []*node {
	s.mu.Lock()
	defer s.mu.Unlock()

	var connected, working, failed []*node
	for _, n := range s.ranked(s.key) {
		switch {
		case n.member == suspect.member:
		case n.conn.connected() && !n.conn.channel.suspected.Load():
			connected = append(connected, n)
		case n.rest.IsZero():
			working = append(working, n)
		default:
			failed = append(failed, n)
		}
	}
	return slices.Concat(connected, working, failed)
}

// askWitness pings another node, and sends how long its answer took. ctx ends when the client has decided about c.
func (c *channel) askWitness(ctx context.Context, witness *node, answers chan<- time.Duration) {
	s, began := c.link.nodes, time.Now()
	s.mu.Lock()
	wasInUse := witness.conn.connected() || witness.conn.dial.pending()
	s.mu.Unlock()

	other, err := witness.conn.await(s.client.ctx)
	if err != nil {
		return
	}

	// Unlike a health check, this call has the token. A node throttles new connections that show none.
	_, err = api.NewStreamClient(other).GetStatus(ctx, &api.GetStatusRequest{MembersOnly: true})
	if err == nil || api.Reason(err) != "" {
		answers <- time.Since(began)
	}

	<-ctx.Done()
	if !wasInUse && !c.silent.Load() {
		witness.conn.closeWhenIdle()
	}
}

// conclude ends a suspicion. It closes the connection to a silent node, which the client then avoids until it answers.
func (c *channel) conclude(silent bool) {
	l, s := c.link, c.link.nodes
	s.mu.Lock()
	c.suspected.Store(false)
	c.unconfirmed = false
	if silent && l.channel == c && !l.dial.pending() {
		c.silent.Store(true)
		l.channel = nil
		l.node.hangs = true
		l.node.backOff()
	}
	s.notifyChange()
	s.mu.Unlock()

	if c.silent.Load() {
		if socket := c.socket.Load(); socket != nil {
			(*socket).Close() // gRPC would first try to say goodbye, for seconds
		}
		c.Close()
	}
}

// confirmOthers pings the other connected nodes after one has refused a call. The node may have refused because its
// leader is silent, and the call must not fail over to that leader. The caller holds the lock.
func (s *nodes) confirmOthers(refusing *node) {
	for _, n := range s.list {
		// One ping serves all refusals of an election. Otherwise a distant node would never count as confirmed.
		if c := n.conn.channel; n != refusing && n.conn.connected() && time.Since(c.askedAt) >= 4*s.patience.quiet {
			c.askedAt = time.Now()
			c.unconfirmed = true
			c.suspect()
		}
	}
}

// confirmBy returns until when a call waits for the ping of confirmOthers, or zero if none is pending. After that, the
// call passes over the node. The caller holds nodes.mu.
func (l *link) confirmBy() time.Time {
	if c := l.channel; c != nil && c.unconfirmed && c.suspected.Load() {
		return c.askedAt.Add(connectGrace)
	}
	return time.Time{}
}
