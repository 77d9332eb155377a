package rpc

import (
	"context"
	"testing"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// endlessBatches is the server's side of a publish stream that always has another empty batch.
type endlessBatches struct {
	grpc.BidiStreamingServer[api.PublishRequest, api.PublishResponse]
	ctx context.Context
}

func (e endlessBatches) Context() context.Context   { return e.ctx }
func (endlessBatches) SendHeader(metadata.MD) error { return nil }
func (endlessBatches) RecvMsg(any) error            { return nil }

// TestPanicWhileAdmitting checks that a panic in the goroutine that receives batches ends only the call.
func TestPanicWhileAdmitting(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.server.NotReady = func() string { panic("a bug") } // the admission of a batch calls it
	if err := r.server.Publish(endlessBatches{ctx: t.Context()}); status.Code(err) != codes.Internal {
		t.Errorf("got %v, want an internal error", err)
	}
}
