package service

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
)

func TestReadStateStuckClient(t *testing.T) {
	r := newRig(t, true)
	state := must.Get(r.Snapshot(t.Context())) // the replica runs in real time, so it can't be called in the bubble
	defer state.Release()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		stuck := func(*api.ReadStateResponse) error {
			<-ctx.Done()
			return ctx.Err()
		}
		err := r.service.toError(state.Persist(&stateSink{send: stuck}))
		if kindOf(err) != Unavailable || ctx.Err() != nil {
			t.Errorf("got %v, want Unavailable", err)
		}
	})
}
