package rpc

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// stuckStream belongs to a client that reads no data.
type stuckStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s stuckStream) Context() context.Context { return s.ctx }

func (s stuckStream) Send(r *api.ReadStateResponse) error {
	if len(r.Data) > 0 {
		<-s.ctx.Done()
	}
	return s.ctx.Err()
}

func TestReadStateStuckClient(t *testing.T) {
	r := newRig(t, true)
	state := must(r.replica.State(t.Context())) // the replica runs in real time, so it can't be called in the bubble
	defer state.Release()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		err := r.server.toStatus(state.Persist(&stateSink{stream: stuckStream{ctx: ctx}}))
		if status.Code(err) != codes.Unavailable || ctx.Err() != nil {
			t.Errorf("got %v, want Unavailable", err)
		}
	})
}
