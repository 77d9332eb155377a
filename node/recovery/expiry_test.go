package recovery_test

import (
	"context"
	"slices"
	"testing"

	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/recovery"
)

// expiringSource returns a source that calls expire just after the nth load of its trim points.
func (w *world) expiringSource(n int, expire func()) recovery.Source {
	s := w.source()
	s.TrimPoints = func() *retention.TrimPoints {
		points := w.trimPoints
		if n--; n == 0 {
			expire()
		}
		return points
	}
	return s
}

// TestExpiryDuringFindLast lets all messages expire at each step of a search in turn. The search must end, even if the
// messages that it has already counted are gone.
func TestExpiryDuringFindLast(t *testing.T) {
	defer recovery.SetLastSlack(recovery.SetLastSlack(0))

	const matching = 50
	for step, expired := 1, true; expired; step++ {
		w := newWorld(t, 16<<10, 1<<20)
		for _, name := range []string{"a", "b"} {
			w.publish(slices.Repeat([]string{name}, matching), func() int { return 0 })
		}
		end := w.history.End()

		expired = false
		source := w.expiringSource(step, func() {
			w.rise("a", end+1)
			expired = true
		})
		source.Lifetimes = nil // they would lead straight to the last message

		after, _, err := source.FindLast(t.Context(), w.parsed("a"), 1, end)
		must.OK(t, err)
		if after != matching-1 && (!expired || after != end) {
			t.Errorf("expiry at step %d: starts after seq %d", step, after)
		}
	}
}

// TestExpiryDuringRead drops a file just before a cursor opens it. The cursor must move on without waiting.
func TestExpiryDuringRead(t *testing.T) {
	const perFile = 10
	w := newWorld(t, 16<<10, 1)
	for range 5 {
		w.publish(slices.Repeat([]string{"a"}, perFile), func() int { return 1000 })
		w.build()
		w.install()
	}
	c := recovery.NewCursor(w.expiringSource(1, w.expire), w.parsed("a"), 0)
	defer c.Close()

	ctx, cancel := context.WithCancel(t.Context())
	cancel() // any wait fails
	_, progress, err := c.Next(ctx, nil, 1<<20)
	must.OK(t, err)
	must.Equal(t, progress.Scanned, perFile)
	must.Equal(t, c.NewTrimPoints(), w.risen)
}
