package client

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// Conn returns a connection to the cluster for the generated stubs of package api. Use it for calls that this package
// and package admin lack:
//
//	overview, err := api.NewAdminClient(c.Conn()).GetOverview(ctx, &api.GetOverviewRequest{})
//
// A call has the client's credentials, and tries the nodes until Options.GiveUpAfter. It waits for quotas, and repeats
// no change that must not be made twice. It waits up to two minutes for a busy node to complete the connection. It
// leaves a silent node after Options.StallAfter. The errors are those of this package, and also have the node's
// gRPC status.
//
// A stream doesn't fail over after its first response, because the responses of two nodes may not fit together. Calls
// with a stream of requests aren't supported.
func (c *Client) Conn() grpc.ClientConnInterface { return conn{client: c} }

// OnNode makes a call of Client.Conn ask only one node. The client must know the address; see Client.Addresses.
// If its DNS name has several IP addresses, the call goes to the first one that can serve it.
func OnNode(address string) grpc.CallOption { return onNode{address: address} }

type onNode struct {
	grpc.EmptyCallOption
	address string
}

// conn is the result of Client.Conn. Only package admin uses SlowAnswer, Waiter, Nodes and Request.
type conn struct {
	client *Client
}

// SlowAnswer returns the option for a call whose answer can take up to limit.
func (conn) SlowAnswer(limit time.Duration) grpc.CallOption { return slowAnswer{limit: limit} }

// Waiter returns a function that takes each failure of one wait, and reports the wait to Options.OnWait.
func (c conn) Waiter() func(failure error) {
	waits := c.client.newWaiter(nil)
	return func(failure error) { waits.fail(&nodeError{kind: ErrUnavailable, text: failure.Error()}) }
}

// Nodes returns all addresses for OnNode, including the learned ones. The working nodes come first.
func (c conn) Nodes() []string { return c.client.nodes.inTurn() }

// Request returns what Subscribe would send to a node.
func (conn) Request(o SubscribeOptions) (*api.SubscribeRequest, error) {
	q, _, err := o.request()
	return q, err
}

// try is Client.try, unless the options choose a node.
func (c conn) try(ctx context.Context, options []grpc.CallOption, call func(context.Context, *node) error) error {
	for _, o := range options {
		only, ok := o.(onNode)
		if !ok {
			continue
		}

		all := c.client.nodes.all()
		i := slices.IndexFunc(all, func(n *node) bool { return n.address == only.address })
		if i < 0 {
			return fmt.Errorf("%w: %s is not an address of this client", ErrInvalid, only.address)
		}

		waits := c.client.newWaiter(nil)
		err := c.client.tryAddress(ctx, all[i], waits, call)
		if err == nil {
			waits.end(only.address)
		}
		return unanswered(err)
	}
	return unanswered(c.client.try(ctx, call))
}

// Invoke makes a unary call.
func (c conn) Invoke(ctx context.Context, method string, q, answer any, options ...grpc.CallOption) error {
	return c.try(ctx, options, func(ctx context.Context, n *node) error {
		return n.conn.Invoke(ctx, method, q, answer, options...)
	})
}

// NewStream returns a stream that contacts a node when it is asked for its first response.
func (c conn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if desc.ClientStreams {
		return nil, fmt.Errorf("%w: Client.Conn can't make the call %s, which has a stream of requests", ErrInvalid, method)
	}
	return &serverStream{conn: c, ctx: ctx, desc: desc, method: method, options: options}, nil
}

// serverStream is a call with one request and many responses.
type serverStream struct {
	conn    conn
	ctx     context.Context
	desc    *grpc.StreamDesc
	method  string
	options []grpc.CallOption
	request any

	node   *node
	stream grpc.ClientStream // nil until a node was asked
	cancel context.CancelFunc
	err    error // why the stream has ended
}

// SendMsg keeps the request, for each node that is asked.
func (s *serverStream) SendMsg(q any) error {
	s.request = q
	return nil
}

// CloseSend does nothing.
func (s *serverStream) CloseSend() error { return nil }

// Context returns the context of the call.
func (s *serverStream) Context() context.Context { return s.ctx }

// Header returns nil before the first response.
func (s *serverStream) Header() (metadata.MD, error) {
	if s.stream == nil {
		return nil, nil
	}
	return s.stream.Header()
}

// Trailer returns nil before the first response.
func (s *serverStream) Trailer() metadata.MD {
	if s.stream == nil {
		return nil
	}
	return s.stream.Trailer()
}

// RecvMsg waits for the next response. The first call chooses the node.
func (s *serverStream) RecvMsg(response any) error {
	switch {
	case s.err != nil:
	case s.node == nil:
		s.err = s.receiveFirst(response)
	default:
		s.err = s.receiveMore(response)
	}
	return s.err
}

// receiveFirst tries the nodes until one sends a response. A stream that ends without any is a success, too.
func (s *serverStream) receiveFirst(response any) error {
	empty := false
	err := s.conn.try(s.ctx, s.options, func(ctx context.Context, n *node) error {
		s.node = n
		ctx, s.cancel = context.WithCancel(ctx)
		err := s.step(func() (err error) {
			s.stream, err = n.conn.NewStream(ctx, s.desc, s.method, s.options...)
			if err != nil {
				return err
			}
			if err := s.stream.SendMsg(s.request); err != nil && err != io.EOF { // after io.EOF, RecvMsg says why
				return err
			}
			if err := s.stream.CloseSend(); err != nil {
				return err
			}
			return s.stream.RecvMsg(response)
		})

		empty = err == io.EOF
		if empty {
			return nil
		}
		return err
	})
	if empty {
		return io.EOF
	}
	return err
}

// receiveMore waits for a later response. It never fails over.
func (s *serverStream) receiveMore(response any) error {
	err := s.step(func() error { return s.stream.RecvMsg(response) })
	switch {
	case err == nil, err == io.EOF:
		return err
	case s.conn.client.ctx.Err() != nil:
		return fmt.Errorf("%w: the client", ErrClosed)
	case s.ctx.Err() != nil:
		return unanswered(s.ctx.Err())
	}

	e := s.node.failure(err)
	if e.retry && e.kind != ErrThrottled {
		s.conn.client.nodes.failed(s.node, e)
	}
	return e.full()
}

// step ends the stream if a step fails.
func (s *serverStream) step(do func() error) error {
	err := do()
	if err != nil {
		s.cancel()
		awaitDeadline(s.ctx)
	}
	return err
}

// onceIfUnsafe is an interceptor for all connections. It keeps the client from repeating a call that may have taken
// effect, unless the call is safe to repeat.
func onceIfUnsafe(
	ctx context.Context, method string, q, answer any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, q, answer, conn, options...)
	if api.Repeatable(method) {
		return err
	}
	return api.Once(err)
}

// groups returns the stub for groups.
func (c *Client) groups() api.GroupsClient { return api.NewGroupsClient(c.Conn()) }
