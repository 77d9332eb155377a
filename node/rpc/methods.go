package rpc

import (
	"context"
	"strings"

	"chorale/api"
	"chorale/node/service"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// translate returns a gRPC service in which each method runs the call of the same name in package service. Each handler
// authenticates the caller before gRPC reads a request. Generated handlers can't do that, because they decode first.
func (s *Server) translate(generated *grpc.ServiceDesc) *grpc.ServiceDesc {
	out := &grpc.ServiceDesc{ServiceName: generated.ServiceName, Metadata: generated.Metadata}
	for _, m := range generated.Methods {
		m.Handler = s.unary(callFor(m.MethodName))
		out.Methods = append(out.Methods, m)
	}

	for _, m := range generated.Streams {
		switch fullName(generated, m.StreamName) {
		case api.Stream_Publish_FullMethodName:
			m.Handler = s.publish
		case api.Stream_Subscribe_FullMethodName, api.Messages_Read_FullMethodName:
			m.Handler = compressible(s.streaming(callFor(m.StreamName)))
		default:
			m.Handler = s.streaming(callFor(m.StreamName))
		}
		out.Streams = append(out.Streams, m)
	}
	return out
}

func fullName(in *grpc.ServiceDesc, method string) string { return "/" + in.ServiceName + "/" + method }

func callFor(method string) service.Method {
	call := service.Lookup(method)
	if call == nil {
		panic("the method " + method + " is missing from the table in node/service/calls.go")
	}
	return call
}

func (s *Server) unary(call service.Method) grpc.MethodHandler {
	return func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		caller, err := s.authenticate(ctx, call)
		if err != nil {
			return nil, err
		}

		var answer any
		receive := func(q any) error { return fromStatus(decode(q)) }
		keep := func(response any) error {
			answer = response
			return nil
		}
		err = call.Serve(ctx, caller, receive, keep)
		return answer, err
	}
}

func (s *Server) streaming(call service.Method) grpc.StreamHandler {
	return func(_ any, stream grpc.ServerStream) error {
		caller, err := s.authenticate(stream.Context(), call)
		if err != nil {
			return err
		}

		receive := func(q any) error { return fromStatus(stream.RecvMsg(q)) }
		send := func(response any) error { return fromStatus(stream.SendMsg(response)) }
		return call.Serve(stream.Context(), caller, receive, send)
	}
}

func (s *Server) publish(_ any, stream grpc.ServerStream) error {
	caller, err := s.authenticate(stream.Context(), service.Publish)
	if err != nil {
		return err
	}
	return service.Publish.Do(stream.Context(), caller, pipeline{stream})
}

// pipeline implements service.Pipeline.
type pipeline struct{ stream grpc.ServerStream }

func (p pipeline) Accepted(cluster string) error {
	return fromStatus(p.stream.SendHeader(metadata.Pairs(api.ClusterKey, cluster)))
}

func (p pipeline) Receive(frame *api.BatchFrame) error { return fromStatus(p.stream.RecvMsg(frame)) }

func (p pipeline) Send(result *api.PublishResponse) error {
	return fromStatus(p.stream.SendMsg(result))
}

// guardReflection is an interceptor that runs gRPC's own reflection service as the call service.Describe.
// Only callers with valid credentials can then use it.
func (s *Server) guardReflection(
	impl any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler,
) error {
	if !strings.HasPrefix(info.FullMethod, "/grpc.reflection.") {
		return handle(impl, stream)
	}

	caller, err := s.authenticate(stream.Context(), service.Describe)
	if err != nil {
		return err
	}
	return service.Describe.Do(stream.Context(), caller, func(_ context.Context, check func() error) error {
		return fromStatus(handle(impl, checkedStream{stream, check}))
	})
}

// checkedStream checks before each response that the caller's token is still valid.
type checkedStream struct {
	grpc.ServerStream
	check func() error
}

func (c checkedStream) SendMsg(m any) error {
	if err := c.check(); err != nil {
		return err
	}
	return c.ServerStream.SendMsg(m)
}
