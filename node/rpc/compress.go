package rpc

import (
	"chorale/api"
	"chorale/node/transport/compression"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// compressible wraps the handler of a method whose request has the field compress: Subscribe and Read. By default, gRPC
// compresses responses only if the request was compressed, but nodes refuse such requests. So a field must ask for it.
func compressible(handle grpc.StreamHandler) grpc.StreamHandler {
	return func(impl any, stream grpc.ServerStream) error { return handle(impl, compressibleStream{stream}) }
}

// compressibleStream turns on compression when it receives a request that asks for it.
type compressibleStream struct{ grpc.ServerStream }

func (s compressibleStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	q := m.(*api.SubscribeRequest)
	if q.Compress && !q.AcceptPacked && grpc.SetSendCompressor(s.Context(), compression.Name) != nil {
		const text = "invalid: compress is set, but grpc-accept-encoding lacks gzip: enable gzip in your gRPC library"
		return api.Error(codes.InvalidArgument, "INVALID", text, nil)
	}
	return nil
}
