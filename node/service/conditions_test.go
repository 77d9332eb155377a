package service

import (
	"context"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
)

func withCondition(filters ...string) []byte {
	var b message.Builder
	b.Add(0, message.Entry{Topic: "a/out", Unchanged: &message.Unchanged{Filters: filters}})
	return b.Encode(nil, message.ProducerID{})
}

func TestConditionsNeedRights(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.outcomes(r.root, servicetest.Batch("x", "a/in/1", "secret"))
	s := r.token(r.root, "tenant", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"a/in/**"}})
	for _, c := range []struct {
		caller  *Caller
		filters []string
		want    string
	}{
		{s, []string{"a/in/2/**"}, "STORED"},
		{s, []string{"a/in/*"}, "CHANGED"},
		{s, []string{"a/in/2", "secret"}, "DENIED"},
		{s, []string{"a/out"}, "DENIED"},
		{s, []string{"*/in/2"}, "DENIED"},
		{s, []string{"a/in/**/x"}, "INVALID"},
		{s, slices.Repeat([]string{"a/in/*"}, message.MaxBatchWildcards+1), "INVALID"},
		{r.root, []string{"secret"}, "CHANGED"},
		{r.root, []string{"a//b"}, "INVALID"},
	} {
		if got := r.outcomes(c.caller, withCondition(c.filters...)); got != c.want {
			t.Errorf("%v: got %s, want %s", c.filters, got, c.want)
		}
	}
}

// TestConditionsWait fills a tenant's window for conditions. Only its batches with conditions must wait.
func TestConditionsWait(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	s, other := r.token(r.root, "tenant", adminOf("a/**")), r.token(r.root, "other", adminOf("a/**"))
	for range 2 * message.MaxBatchWildcards { // each result must make room
		r.outcomes(s, withCondition("a/in/**"))
	}
	leave := must.Get(r.Share().Conditions.Enter(t.Context(), s.token.ID, message.MaxBatchFilters))
	plain, foreign := r.outcomes(s, servicetest.Batch("x", "a")), r.outcomes(other, withCondition("a/in/**"))
	if plain != "STORED" || foreign != "STORED" {
		t.Errorf("got %s without a condition, and %s for another tenant", plain, foreign)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	m := &api.Message{Topic: "a/late", Unchanged: &api.Unchanged{Filters: []string{"a/late"}}}
	q := &api.SendRequest{Messages: []*api.Message{m}}
	if _, err := Send.Do(ctx, s, q); err == nil {
		t.Error("the batch didn't wait")
	}
	leave()
	if got := must.Get(Send.Do(t.Context(), s, q)).Acks[0]; got.Outcome != api.Outcome_STORED {
		t.Errorf("got %v", got)
	}
}
