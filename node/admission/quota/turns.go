package quota

import (
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/wait"

	"golang.org/x/sync/semaphore"
)

// A team waits when its delay exceeds freeDelay. The delay never exceeds maxDelay, because a node that catches up
// charges for old entries.
const freeDelay, maxDelay = 20 * time.Millisecond, time.Second

// Room says how much work a Turns lets in at the same time.
type Room struct {
	// PerTeam limits the sum of the sizes of a team's turns.
	PerTeam int
	// Places limits the number of turns of all teams. 0 means no limit.
	Places int
	// MaxHold, if not 0, ends a turn by itself. Work that takes longer probably waits for something else.
	MaxHold time.Duration
}

// Turns makes the work of each team wait for its turn. Work first waits for room in its team's lane, and then for one
// of the places that all teams share, both in the order of arrival. So however much work a team has queued, another
// team waits only for what fits into that lane. Turns is safe for concurrent use.
type Turns struct {
	room   Room
	places *semaphore.Weighted // nil means no limit
	waited atomic.Int64        // in nanoseconds

	mu    sync.Mutex
	lanes map[access.ID]*lane
	swept time.Time
}

// lane is the queue of one team.
type lane struct {
	room    *semaphore.Weighted
	users   atomic.Int64 // turns that wait or haven't ended; it grows only under Turns.mu
	waiting atomic.Int64
	resumes time.Time // the end of the team's delay; guarded by Turns.mu
}

// NewTurns returns an empty queue.
func NewTurns(r Room) *Turns {
	q := &Turns{room: r, lanes: map[access.ID]*lane{}}
	if r.Places > 0 {
		q.places = semaphore.NewWeighted(int64(r.Places))
	}
	return q
}

// lane finds or adds the lane of a team. The caller holds q.mu.
func (q *Turns) lane(team access.ID) *lane {
	if q.lanes[team] == nil {
		if now := time.Now(); now.Sub(q.swept) > sweepEvery {
			q.swept = now
			maps.DeleteFunc(q.lanes, func(_ access.ID, l *lane) bool { return l.users.Load() == 0 && l.resumes.Before(now) })
		}
		q.lanes[team] = &lane{room: semaphore.NewWeighted(int64(q.room.PerTeam))}
	}
	return q.lanes[team]
}

// Take waits for a turn, which the caller must end. A size above Room.PerTeam fills the lane. Take fails only if ctx
// ends.
func (q *Turns) Take(ctx context.Context, team access.ID, size int) (*Turn, error) {
	q.mu.Lock()
	t := &Turn{turns: q, lane: q.lane(team), size: int64(min(size, q.room.PerTeam))}
	t.lane.users.Add(1)
	q.mu.Unlock()
	if err := t.acquire(ctx, t.lane.room, t.size); err != nil {
		t.lane.users.Add(-1)
		return nil, err
	}
	for d := t.delay(); d > 0 && ctx.Err() == nil; d = t.delay() {
		t.await(func() { wait.Sleep(ctx, d) })
	}
	if err := t.takePlace(ctx); err != nil {
		t.free()
		return nil, err
	}
	t.Began = time.Now()
	if q.room.MaxHold > 0 {
		t.late = time.AfterFunc(q.room.MaxHold, t.free)
	}
	return t, nil
}

// Delay adds to the time that a team waits before its next turn.
func (q *Turns) Delay(team access.ID, d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	l, now := q.lane(team), time.Now()
	l.resumes = now.Add(min(max(l.resumes.Sub(now), 0)+d, maxDelay))
}

// Waited returns the total time that work has waited.
func (q *Turns) Waited() time.Duration { return time.Duration(q.waited.Load()) }

// Turn is the permission for one piece of work.
type Turn struct {
	Began time.Time

	turns         *Turns
	lane          *lane
	size          int64
	late          *time.Timer // nil without Room.MaxHold
	placed, freed atomic.Bool
}

func (t *Turn) delay() time.Duration {
	t.turns.mu.Lock()
	defer t.turns.mu.Unlock()
	return max(time.Until(t.lane.resumes), 0) - freeDelay
}

func (t *Turn) acquire(ctx context.Context, s *semaphore.Weighted, n int64) (err error) {
	if !s.TryAcquire(n) {
		t.await(func() { err = s.Acquire(ctx, n) })
	}
	return err
}

// await counts a wait.
func (t *Turn) await(block func()) {
	start := time.Now()
	t.lane.waiting.Add(1)
	block()
	t.lane.waiting.Add(-1)
	t.turns.waited.Add(int64(time.Since(start)))
}

func (t *Turn) takePlace(ctx context.Context) error {
	if t.turns.places == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	err := t.acquire(ctx, t.turns.places, 1)
	t.placed.Store(err == nil)
	return err
}

func (t *Turn) freePlace() {
	if t.placed.Swap(false) {
		t.turns.places.Release(1)
	}
}

func (t *Turn) free() {
	t.freePlace()
	if !t.freed.Swap(true) {
		t.lane.room.Release(t.size)
		t.lane.users.Add(-1)
	}
}

// Followed reports whether more work of the same team waits.
func (t *Turn) Followed() bool { return t.lane.waiting.Load() > 0 }

// End ends the turn. It does nothing if the turn is nil or has ended.
func (t *Turn) End() {
	if t != nil && !t.freed.Load() {
		t.Rest(0)
	}
}

// Rest is like End, but the turn stays taken for some time.
func (t *Turn) Rest(d time.Duration) {
	if t.late != nil {
		t.late.Stop()
	}
	if d > 0 {
		time.AfterFunc(d, t.free)
	} else {
		t.free()
	}
}
