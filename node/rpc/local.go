package rpc

import (
	"context"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Call calls a unary or server-streaming method of any service for clients without a network. The call
// goes through the interceptors, so ctx must carry the caller's metadata and peer. Each response is valid until take returns.
func (s *Server) Call(ctx context.Context, method string, q proto.Message, take func(any) error) error {
	stream := &localStream{ctx: ctx, request: q, take: take}
	for _, service := range []*grpc.ServiceDesc{
		&api.Messages_ServiceDesc, &api.Stream_ServiceDesc, &api.Admin_ServiceDesc,
	} {
		prefix := "/" + service.ServiceName + "/"
		for _, m := range service.Methods {
			if prefix+m.MethodName == method {
				answer, err := m.Handler(s, ctx, stream.RecvMsg, s.interceptUnary)
				if err != nil {
					return err
				}
				return take(answer)
			}
		}
		for _, m := range service.Streams {
			if prefix+m.StreamName == method && !m.ClientStreams {
				return s.interceptStream(s, stream, &grpc.StreamServerInfo{FullMethod: method, IsServerStream: true}, m.Handler)
			}
		}
	}
	return status.Errorf(codes.Unimplemented, "unknown method %s", method)
}

// Precheck returns the error with which the interceptors would refuse a unary call. It doesn't run the method.
func (s *Server) Precheck(ctx context.Context, method string, q proto.Message) error {
	nothing := func(context.Context, any) (any, error) { return nil, nil }
	_, err := s.interceptUnary(ctx, q, &grpc.UnaryServerInfo{Server: s, FullMethod: method}, nothing)
	return err
}

// localStream is a grpc.ServerStream that passes each response to a function. It drops response metadata.
type localStream struct {
	ctx     context.Context
	request proto.Message
	take    func(any) error
}

func (l *localStream) Context() context.Context   { return l.ctx }
func (*localStream) SetHeader(metadata.MD) error  { return nil }
func (*localStream) SendHeader(metadata.MD) error { return nil }
func (*localStream) SetTrailer(metadata.MD)       {}

func (l *localStream) SendMsg(m any) error {
	if err := l.ctx.Err(); err != nil {
		return err
	}
	return l.take(m)
}

func (l *localStream) RecvMsg(m any) error {
	proto.Merge(m.(proto.Message), l.request)
	return nil
}
