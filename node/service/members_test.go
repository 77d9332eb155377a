package service

import (
	"testing"

	"chorale/api"
)

// TestDrainTwice checks that a second Drain changes nothing.
func TestDrainTwice(t *testing.T) {
	r := newRig(t, true)
	q := &api.DrainRequest{NodeId: "solo"}
	if _, err := Drain.Do(t.Context(), r.root, q); err == nil || r.service.stopping.Load() {
		t.Errorf("the only voter was drained: %v", err)
	}
	r.service.stopping.Store(true) // as after a first Drain
	if _, err := Drain.Do(t.Context(), r.root, q); err != nil || !r.service.stopping.Load() {
		t.Errorf("second Drain: %v, stopping %v", err, r.service.stopping.Load())
	}
}
