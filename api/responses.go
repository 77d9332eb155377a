package api

import (
	"context"
	"io"
	"iter"

	"google.golang.org/grpc"
)

// Responses makes a call of a generated stub that has a stream of responses, and ranges over them. It stops after
// yielding an error. The call ends with the loop.
func Responses[Q, R any](
	ctx context.Context, call func(context.Context, *Q, ...grpc.CallOption) (grpc.ServerStreamingClient[R], error),
	q *Q, options ...grpc.CallOption,
) iter.Seq2[*R, error] {
	return func(yield func(*R, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()

		stream, err := call(ctx, q, options...)
		for err == nil {
			var r *R
			if r, err = stream.Recv(); err == nil && !yield(r, nil) {
				return
			}
		}
		if err != io.EOF {
			yield(nil, err)
		}
	}
}
