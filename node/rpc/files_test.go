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
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		s := &Server{Options: r.server.Options, life: t.Context(), reading: r.server.reading}
		err := s.toStatus(s.ReadState(nil, stuckStream{ctx: ctx}))
		if status.Code(err) != codes.Unavailable || ctx.Err() != nil || !s.reading.TryAcquire(1) {
			t.Errorf("got %v, want Unavailable and a free slot", err)
		}
	})
}
