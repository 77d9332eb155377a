package pace

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestRests runs ten steps in virtual time.
func TestRests(t *testing.T) {
	for _, c := range []struct {
		what string
		step time.Duration
		rest int
		want time.Duration // of all rests
	}{
		{"no rest is wanted", burst, 0, 0},
		{"all steps fit into one burst", burst / 20, 3, 0},
		{"five steps make a burst", burst / 5, 3, 2 * 3 * burst},
		{"each step is longer than a burst", 2 * burst, 1, 10 * 2 * burst},
		{"waiting doesn't count as work", time.Second, 2, 10 * 2 * maxWork},
	} {
		synctest.Test(t, func(t *testing.T) {
			yield, start := New(func() int { return c.rest }), time.Now()
			for range 10 {
				time.Sleep(c.step)
				yield()
			}
			if got := time.Since(start) - 10*c.step; got != c.want {
				t.Errorf("%s: rested for %v, want %v", c.what, got, c.want)
			}
		})
	}
}
