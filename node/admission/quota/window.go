package quota

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"

	"golang.org/x/sync/semaphore"
)

// Window limits how much each team has in flight. It is a semaphore per team, so a team waits only for its own work,
// in the order of arrival. It is safe for concurrent use.
type Window struct {
	size   int64
	waited atomic.Int64 // in nanoseconds

	mu    sync.Mutex
	teams map[access.ID]*teamWindow // those that have a demand
}

type teamWindow struct {
	room   *semaphore.Weighted
	demand int64 // what is in flight or waits; guarded by Window.mu
}

func newWindow(size int64) *Window { return &Window{size: size, teams: map[access.ID]*teamWindow{}} }

// Enter waits until work fits into its team's window. Work that is larger than the window fills it. The caller must
// call leave at least once. Enter fails only if ctx ends.
func (w *Window) Enter(ctx context.Context, team access.ID, size int) (leave func(), err error) {
	n := min(max(int64(size), 1), w.size)
	room := w.addDemand(team, n)

	if !room.TryAcquire(n) {
		start := time.Now()
		err := room.Acquire(ctx, n)
		w.waited.Add(int64(time.Since(start)))
		if err != nil {
			w.addDemand(team, -n)
			return nil, err
		}
	}

	return sync.OnceFunc(func() {
		room.Release(n)
		w.addDemand(team, -n)
	}), nil
}

// addDemand changes the demand of a team, and returns its semaphore.
func (w *Window) addDemand(team access.ID, n int64) *semaphore.Weighted {
	w.mu.Lock()
	defer w.mu.Unlock()

	t := w.teams[team]
	if t == nil {
		t = &teamWindow{room: semaphore.NewWeighted(w.size)}
		w.teams[team] = t
	}
	t.demand += n
	if t.demand == 0 {
		delete(w.teams, team)
	}
	return t.room
}

// exceeded reports whether a team wants more than its window, so that some of its work waits.
func (w *Window) exceeded(team access.ID) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	t := w.teams[team]
	return t != nil && t.demand > w.size
}

// Waited returns the total time that work has waited.
func (w *Window) Waited() time.Duration { return time.Duration(w.waited.Load()) }
