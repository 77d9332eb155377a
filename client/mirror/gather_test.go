package mirror

import (
	"testing"
	"testing/synctest"
	"time"

	"chorale/client"
	"chorale/internal/verify"
)

// TestQuietMirrorIsIdle checks when a position without copies is stored. The checkpoint of an opposite mirror moves the
// position by one seq, and must not cause another checkpoint.
func TestQuietMirrorIsIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		at := func(seq uint64) (p client.Position) {
			text := verify.Position{Cluster: "source", Seq: seq, Filters: []string{"**"}}.String()
			if err := p.UnmarshalText([]byte(text)); err != nil {
				t.Fatal(err)
			}
			return p
		}

		chunks, commits := make(chan chunk), make(chan chunk)
		go gather(t.Context(), at(0), chunks, commits)

		for _, step := range []struct {
			name  string
			chunk chunk
			wait  time.Duration
		}{
			{"one seq", chunk{position: at(1)}, quietTime},
			{"no seq", chunk{position: at(1)}, quietTime},
			{"a copy", chunk{position: at(2), copies: make([]client.Message, 1)}, 0},
			{"many seqs", chunk{position: at(2 + quietSeqs)}, 0},
			{"one more seq", chunk{position: at(3 + quietSeqs)}, quietTime},
		} {
			start := time.Now()
			chunks <- step.chunk
			got, want := (<-commits).position.Seq(), step.chunk.position.Seq()
			if waited := time.Since(start); got != want || waited != step.wait {
				t.Errorf("%s: stored seq %d after %v, want %d after %v", step.name, got, waited, want, step.wait)
			}
		}
	})
}
