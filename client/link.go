package client

import (
	"context"
	"errors"
	"net"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

const (
	// dialTimeout is how long an attempt to connect waits for an answer from TCP.
	dialTimeout = 3 * time.Second
	// firstDialTimeout replaces it until a node has answered. A program that starts thousands of clients can be too
	// busy to notice TCP's answer in time, and dialing again would only make it busier.
	firstDialTimeout = 12 * time.Second
	// handshakeTimeout is how long an accepted connection waits for the node. It is long, because a new connection would
	// start at the end of the node's queue.
	handshakeTimeout = 2 * time.Minute
)

// These errors describe an attempt to connect that hasn't succeeded.
var (
	errSilent    = dialError("the address doesn't answer")
	errBusy      = dialError("it has accepted the connection, but is busy or frozen")
	errAbandoned = dialError("the client has stopped connecting")
)

// dialError returns an error in gRPC's words, so that api.Unreached recognizes it.
func dialError(text string) error {
	return status.Error(codes.Unavailable, "Error while dialing: "+text)
}

// link is the connection to a node. It connects only when a call needs it.
//
// A link closes its gRPC channel after a failed attempt. Otherwise gRPC would reconnect in the background, and report
// the old failure while a new connection waits for a busy node. gRPC also has only one timeout for TCP and the
// handshake.
type link struct {
	nodes  *nodes
	node   *node
	direct atomic.Bool // a member advertises the address, so no proxy is in between
	window int         // of its streams, in bytes; 0 for the default

	// Guarded by nodes.mu:
	channel  *channel // may be nil
	dial     *dial    // the latest attempt, or nil
	closed   bool
	calls    int           // the running calls and streams
	unwanted bool          // the connection ends with the last of them, unless the node is chosen again
	narrow   map[int]*link // the node's further links, by window; see slotbuffers.go
}

// channel is a gRPC channel that shows how far an attempt to connect has got, and when the node was last heard.
type channel struct {
	*grpc.ClientConn
	socket atomic.Pointer[net.Conn] // nil until TCP has connected
	link   *link

	// See silence.go.
	created   time.Time
	heard     atomic.Int64 // the time from created to the last sign of life
	slowness  atomic.Pointer[slowness]
	suspected atomic.Bool // a ping is pending
	silent    atomic.Bool // the client has closed the channel, because the node was silent

	// Guarded by nodes.mu:
	askedAt     time.Time // by confirmOthers
	unconfirmed bool      // that ping is pending
}

// noticeSocket wraps credentials, because gRPC calls them as soon as TCP has connected, with any dialer.
type noticeSocket struct {
	credentials.TransportCredentials
	channel *channel
}

func (n noticeSocket) ClientHandshake(
	ctx context.Context, authority string, socket net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	n.channel.socket.Store(&socket)

	var conn net.Conn = heardConn{socket, n.channel}
	if _, buffered := n.TransportCredentials.(bufferedTLS); !buffered {
		conn = api.NewSocket(conn) // with a wrapped socket, gRPC would keep its read buffer while it is idle
	}
	return n.TransportCredentials.ClientHandshake(ctx, authority, conn)
}

func (n noticeSocket) Clone() credentials.TransportCredentials {
	return noticeSocket{n.TransportCredentials.Clone(), n.channel}
}

// dial is an attempt to connect.
type dial struct {
	channel *channel
	began   time.Time
	slowAt  time.Time    // from then on, calls look for another node
	callers atomic.Int32 // the waiting calls that can't use another node
	abandon context.CancelFunc
	done    chan struct{}
	err     error // valid after done
}

func (d *dial) pending() bool  { return d != nil && !wait.Closed(d.done) }
func (d *dial) slow() bool     { return d.pending() && !time.Now().Before(d.slowAt) }
func (d *dial) accepted() bool { return d.channel != nil && d.channel.socket.Load() != nil }

var hostPort = regexp.MustCompile(`^[\w.-]+:\d+$`)

func (l *link) newChannel() (_ *channel, err error) {
	target := l.node.address
	if hostPort.MatchString(target) {
		// Resolve the host name again for each connection. If a node moves, gRPC's resolver would keep its old address for
		// 30 s. That resolver would also wait for a TXT record, which few DNS servers have.
		target = "passthrough:///" + target
	}

	c := &channel{link: l, created: time.Now()}
	own := []grpc.DialOption{grpc.WithTransportCredentials(noticeSocket{l.nodes.credentials, c})}
	if l.node.name != nil {
		own = append(own, l.nodes.nameDialer(l.node))
	}
	options := slices.Concat(own, l.nodes.options)
	if l.window != 0 {
		options = append(options, grpc.WithStaticStreamWindowSize(int32(l.window)))
	}

	c.ClientConn, err = grpc.NewClient(target, options...)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// connected reports whether a call would be sent at once. The caller holds nodes.mu.
func (l *link) connected() bool {
	return l.channel != nil && !l.dial.pending() && l.channel.GetState() == connectivity.Ready
}

// connect returns the attempt that is pending or has made the connection, or starts one. The caller holds nodes.mu.
func (l *link) connect() *dial {
	if l.dial.pending() || l.connected() {
		return l.dial
	}

	now := time.Now()
	d := &dial{began: now, slowAt: now.Add(connectGrace), done: make(chan struct{})}
	if l.dial != nil && l.dial.err == errSilent {
		d.slowAt = now // a machine that is switched off must not delay the calls again and again
	}

	if err := l.start(d); err != nil {
		d.err = status.Error(codes.Unavailable, err.Error())
		close(d.done)
	}
	l.dial = d
	return d
}

// start runs an attempt in the background. The caller holds nodes.mu.
func (l *link) start(d *dial) (err error) {
	if l.closed {
		return ErrClosed
	}
	if l.channel == nil {
		l.channel, err = l.newChannel()
		if err != nil {
			return err
		}
	}

	ctx, cancel := context.WithCancel(l.nodes.client.ctx)
	d.channel, d.abandon = l.channel, cancel
	d.channel.socket.Store(nil)
	wasConnected := l.dial != nil && l.dial.err == nil
	timeout := dialTimeout
	if !l.nodes.reached {
		timeout = firstDialTimeout
	}

	return l.nodes.client.start(func() {
		defer cancel()
		l.finish(ctx, d, d.channel.connect(ctx, timeout))
		if d.err == nil {
			return
		}

		if wasConnected && d.err != errSilent { // a node that stops refuses connections, but completes the running calls
			wait.Sleep(ctx, l.nodes.patience.dead)
		}
		d.channel.Close()
	})
}

// finish publishes the result of an attempt.
func (l *link) finish(ctx context.Context, d *dial, err error) {
	l.nodes.mu.Lock()
	defer l.nodes.mu.Unlock()

	if ctx.Err() != nil || l.closed {
		err = errAbandoned
	}
	if err != nil {
		l.channel = nil
	}
	d.channel.noteDelay(time.Since(d.began))
	d.err = err
	close(d.done)
	l.nodes.dialEnded(l.node, d)
}

// connect makes one attempt to connect. The timeout applies only to TCP.
func (c *channel) connect(ctx context.Context, timeout time.Duration) error {
	dialing, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	c.Connect()
	if !c.WaitForStateChange(dialing, connectivity.Idle) || !c.WaitForStateChange(dialing, connectivity.Connecting) {
		socket := c.socket.Load()
		if socket == nil {
			return errSilent
		}

		// gRPC's pings begin after the handshake. Until then, only TCP can notice that the node's machine has died.
		if tcp, ok := (*socket).(*net.TCPConn); ok {
			_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: dialTimeout, Interval: dialTimeout})
		}
		if !c.WaitForStateChange(ctx, connectivity.Connecting) {
			return errAbandoned
		}
	}
	if c.GetState() != connectivity.TransientFailure {
		return nil
	}

	// gRPC tells the reason only to a call, which fails without being sent.
	ctx, cancel = context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	_, err := api.NewStreamClient(c).GetStatus(ctx, &api.GetStatusRequest{MembersOnly: true})
	return err
}

// await waits for the connection, for a call that can't use another node.
func (l *link) await(ctx context.Context) (*channel, error) {
	for {
		l.nodes.mu.Lock()
		d := l.connect()
		d.callers.Add(1)
		l.nodes.mu.Unlock()

		done := !d.pending() || closesBefore(ctx, d.done, time.Now().Add(l.nodes.patience.dead))
		d.callers.Add(-1)
		if ctx.Err() != nil {
			return nil, status.FromContextError(ctx.Err()).Err()
		}
		if !done {
			return nil, errStalled
		}
		if d.err != errAbandoned {
			return d.channel, d.err
		}
	}
}

// use counts a call until the returned function is called.
func (l *link) use() (done func()) {
	l.nodes.mu.Lock()
	defer l.nodes.mu.Unlock()
	l.calls++

	return func() {
		l.nodes.mu.Lock()
		defer l.nodes.mu.Unlock()
		l.calls--
		l.closeIfUnwanted()
	}
}

// closeWhenIdle ends the connection as soon as no call uses it. Otherwise a node would keep the memory for the
// connections of all clients that have gone elsewhere. A later call connects again.
func (l *link) closeWhenIdle() {
	l.nodes.mu.Lock()
	defer l.nodes.mu.Unlock()
	l.unwanted = true
	l.closeIfUnwanted()
}

// closeIfUnwanted closes in the background, because that can take seconds. The caller holds nodes.mu.
func (l *link) closeIfUnwanted() {
	if !l.unwanted || l.calls > 0 {
		return
	}

	l.unwanted = false
	if c := l.channel; l.connected() && l.nodes.client.start(func() { c.Close() }) == nil {
		l.channel = nil
	}
}

// Invoke makes a unary call.
func (l *link) Invoke(ctx context.Context, method string, q, answer any, options ...grpc.CallOption) error {
	defer l.use()()
	c, err := l.await(ctx)
	if err != nil {
		return err
	}

	e := c.newExpectation(ctx, options)
	defer e.cancel(nil)
	e.expect()
	return e.settle(answer, c.Invoke(e.ctx, method, q, answer, options...))
}

// NewStream opens a stream. The caller must cancel ctx when the stream has ended.
func (l *link) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	c, err := l.useFor(ctx, options)
	if err != nil {
		return nil, err
	}

	e := c.newExpectation(ctx, options)
	e.expect() // gRPC waits here while the connection has as many streams as a proxy allows
	stream, err := c.NewStream(e.ctx, desc, method, options...)
	if err := e.settle(nil, err); err != nil {
		return nil, err
	}
	return watchedStream{ClientStream: stream, expectation: e, manyRequests: desc.ClientStreams}, nil
}

// close ends the connection for good. It takes seconds if the node doesn't answer.
func (l *link) close() (err error) {
	l.nodes.mu.Lock()
	c, narrow := l.channel, l.narrow
	l.channel, l.narrow, l.closed = nil, nil, true
	l.nodes.mu.Unlock()

	for _, other := range narrow {
		err = errors.Join(err, other.close())
	}
	if c == nil {
		return err
	}
	return errors.Join(err, c.Close())
}
