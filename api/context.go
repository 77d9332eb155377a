package api

import (
	"context"

	"google.golang.org/grpc"
)

// WithCallContext returns dial options that pass the context of each RPC through a function, for example to add
// metadata. The function gets the full method name, such as Stream_Publish_FullMethodName.
//
// The client uses it to name its cluster in each call. gRPC intercepts unary calls and streams separately, hence the
// two options.
func WithCallContext(change func(ctx context.Context, method string) context.Context) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, q, answer any, c *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
		) error {
			return call(change(ctx, method), method, q, answer, c, o...)
		}),
		grpc.WithChainStreamInterceptor(func(
			ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return open(change(ctx, method), d, c, method, o...)
		}),
	}
}
