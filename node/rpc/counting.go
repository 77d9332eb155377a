package rpc

import (
	"cmp"
	"context"

	"chorale/api"
	"chorale/node/admission/budget"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// This file tells package budget when each gRPC call begins and ends, and how much memory its messages take. The budget
// limits the memory of all connections together.
//
// Only the codec sees the size of a message, but gRPC doesn't tell the codec to which call a message belongs. So each
// message is wrapped in a value of type counted, which names the call.

// countingOptions returns the options that make a gRPC server count its calls. The credentials can be nil.
func countingOptions(inner credentials.TransportCredentials) []grpc.ServerOption {
	if inner == nil {
		inner = insecure.NewCredentials()
	}
	begin := func(ctx context.Context, call *tap.Info) (context.Context, error) {
		return budget.Begin(ctx, call.Header, isPublic(call.FullMethodName))
	}
	return []grpc.ServerOption{
		grpc.Creds(budget.Credentials(inner)),
		grpc.InTapHandle(begin),
		grpc.StaticStreamWindowSize(budget.StreamWindowBytes),
	}
}

// isPublic reports whether a method needs no credentials. Those are the health checks, which don't reach the service.
func isPublic(method string) bool {
	switch method {
	case health.Health_Check_FullMethodName, health.Health_List_FullMethodName, health.Health_Watch_FullMethodName:
		return true
	}
	return false
}

// counted is a message on its way through boundedCodec, which reports its memory to the call.
type counted struct {
	call    *budget.Call
	message any
	// refusal is set if the codec has refused a request. gRPC would report an error of the codec as INTERNAL, which
	// clients retry.
	refusal error
}

// runCounted runs the handler of a gRPC call, and returns a status. The handler must decode its requests through the
// argument.
func (s *Server) runCounted(ctx context.Context, method string, handle func(in *counted) error) error {
	in := &counted{call: budget.OfRPC(ctx)}
	if !in.call.Enter() {
		return status.FromContextError(context.Canceled).Err()
	}
	defer in.call.Leave()
	return toStatus(s.service.Guard(method, func() error { return handle(in) }))
}

// receive waits for the turn of the next request, and decodes it into m.
func (c *counted) receive(ctx context.Context, decode func(any) error, m any) error {
	c.call.Processed()
	if err := c.call.AwaitRequest(ctx, !isBatch(m)); err != nil {
		return status.FromContextError(cmp.Or(ctx.Err(), context.Canceled)).Err() // or else the connection is closed
	}

	c.message = m
	defer func() { c.message = nil }()
	if err := decode(c); err != nil {
		return err
	}
	return c.refusal
}

func isBatch(request any) bool {
	_, ok := request.(*api.BatchFrame)
	return ok
}

// countingRegistrar is a grpc.ServiceRegistrar that counts unary calls. An interceptor would run too late for that,
// after the request is decoded.
type countingRegistrar struct{ server *Server }

func (r countingRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	wrapped := *desc
	wrapped.Methods = nil
	for _, m := range desc.Methods {
		m.Handler = r.server.countUnary(fullName(desc, m.MethodName), m.Handler)
		wrapped.Methods = append(wrapped.Methods, m)
	}
	r.server.RegisterService(&wrapped, impl)
}

func (s *Server) countUnary(method string, handle grpc.MethodHandler) grpc.MethodHandler {
	return func(impl any, ctx context.Context, decode func(any) error, next grpc.UnaryServerInterceptor) (any, error) {
		growStack(0)
		out := &counted{call: budget.OfRPC(ctx)}
		err := s.runCounted(ctx, method, func(in *counted) (err error) {
			out.message, err = handle(impl, ctx, func(q any) error { return in.receive(ctx, decode, q) }, next)
			return err
		})
		return out, err
	}
}

// growStack gives the goroutine the stack that a read needs. gRPC starts each call with a small one, and Go copies it
// whenever it must double. Deep within a short read, those copies are costly.
//
//go:noinline
func growStack(i int) byte {
	var frame [10 << 10]byte
	return frame[i]
}

// countStream is the outermost interceptor of streams.
func (s *Server) countStream(
	impl any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler,
) error {
	return s.runCounted(stream.Context(), info.FullMethod, func(in *counted) error {
		return handle(impl, &countedStream{ServerStream: stream, in: in, out: counted{call: in.call}})
	})
}

type countedStream struct {
	grpc.ServerStream
	in  *counted
	out counted
}

// RecvMsg ends the turn of a request at once, because a stream can last for days. The exception is a batch of Publish,
// whose turn lasts until it is stored.
func (c *countedStream) RecvMsg(m any) error {
	err := c.in.receive(c.Context(), c.ServerStream.RecvMsg, m)
	if !isBatch(m) {
		c.in.call.Turn().End()
	}
	return err
}

func (c *countedStream) SendMsg(m any) error {
	c.out.message = m
	defer func() { c.out.message = nil }()
	return c.ServerStream.SendMsg(&c.out)
}
