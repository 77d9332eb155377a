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
		admit := func(team access.ID) (*Turn, error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			return s.admitConditions(ctx, team, oneWildcard)
		}
		var turn *Turn
		for range message.MaxBatchWildcards {
			turn, _ = admit(noisy)
		}
		if _, err := admit(quiet); err != nil {
			t.Errorf("another team: %v", err)
		}
		if _, err := admit(noisy); err == nil {
			t.Error("a full window has admitted another filter")
		}
		turn.End()
		if _, err := admit(noisy); err != nil {
			t.Errorf("after a result: %v", err)
		}
	})
}

// TestChecksShare lets each batch take 10 ms.
func TestChecksShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewShare()
		const cost, period = 10 * time.Millisecond, 10 * time.Second
		var used time.Duration
		for end := time.Now().Add(period); time.Now().Before(end); used += cost {
			turn, _ := s.admitConditions(t.Context(), noisy, oneWildcard)
			time.Sleep(cost)
			s.Checked(noisy, cost)
			turn.End()
		}
		if used < period/5 || used > period/4+freeDelay {
			t.Errorf("the team has used %v of %v, want a quarter", used, period)
		}
		s.Checked(noisy, time.Hour)
		start := time.Now()
		s.admitConditions(t.Context(), quiet, oneWildcard)
		if time.Since(start) != 0 {
			t.Errorf("another team has waited for %v", time.Since(start))
		}
		s.admitConditions(t.Context(), noisy, oneWildcard)
		if time.Since(start) != maxDelay-freeDelay {
			t.Errorf("after a huge charge, the team has waited for %v", time.Since(start))
		}
	})
}
