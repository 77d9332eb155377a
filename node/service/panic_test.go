package service

import (
	"testing"

	"chorale/api"
)

// endlessBatches is a Pipeline that always has another empty batch.
type endlessBatches struct{ oneBatch }

func (*endlessBatches) Receive(*api.BatchFrame) error { return nil }

// TestPanicWhileAdmitting checks that a panic in the goroutine that receives batches ends only the call.
func TestPanicWhileAdmitting(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	team := r.token(r.root, "team", adminOf("a/**"))
	r.BeforeReadiness.Store(new(func() { panic("a bug") })) // the admission of a batch checks the readiness
	if err := Publish.Do(t.Context(), team, &endlessBatches{}); kindOf(err) != Internal {
		t.Errorf("got %v, want an internal error", err)
	}
}
