package quota

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
)

var oneWildcard = message.FilterCount{All: 1, Wildcards: 1}

func TestChecksInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewShare()
		admit := func(tenant access.ID) (func(), error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			return s.admitConditions(ctx, tenant, oneWildcard)
		}
		var leave func()
		for range message.MaxBatchWildcards {
			leave, _ = admit(noisy)
		}
		if _, err := admit(quiet); err != nil {
			t.Errorf("another tenant: %v", err)
		}
		if _, err := admit(noisy); err == nil {
			t.Error("a full window has admitted another filter")
		}
		leave()
		if _, err := admit(noisy); err != nil {
			t.Errorf("after a result: %v", err)
		}
	})
}
