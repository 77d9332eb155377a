package client

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
)

// TestCommitTimes checks that positions are committed once per second, and that outputs and the end don't wait.
func TestCommitTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type commit struct {
			seq    uint64
			millis int64
		}
		var got []commit
		began := time.Now()
		store := func(_ context.Context, steps []step) error {
			got = append(got, commit{steps[len(steps)-1].Seq, time.Since(began).Milliseconds()})
			return nil
		}
		c := startCommitter(t.Context(), &Lease{owned: t.Context()}, store, func() {})

		// A message comes every 300 ms. Only the sixth has outputs.
		for i, size := range []int{0, 0, 0, 0, 0, 1, 0} {
			must.OK(t, c.add(&step{Input: Input{Delivery: Delivery{Seq: uint64(i + 1)}}, size: size}))
			time.Sleep(300 * time.Millisecond)
		}
		must.OK(t, c.close())

		if want := []commit{{1, 0}, {4, 1000}, {6, 1500}, {7, 2100}}; !slices.Equal(got, want) {
			t.Errorf("got the commits %v, want %v", got, want)
		}
	})
}
