package quota

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
)

// TestTurnsLeaveNothing ends turns in all ways, some twice, and gives up waits at each step. Then all room is free.
func TestTurnsLeaveNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewTurns(Room{PerTeam: 2, Places: 3, MaxHold: 7 * time.Millisecond})
		q.Delay(0, 40*time.Millisecond)
		for i := range 210 {
			go func() {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*time.Millisecond)
				defer cancel()
				turn, err := q.Take(ctx, access.ID(i%5), 1+i%3)
				if err != nil || i%7 == 0 {
					return
				}
				time.Sleep(time.Duration(i%11) * time.Millisecond)
				if i%2 == 0 {
					turn.Rest(time.Millisecond)
				}
				turn.End()
			}()
		}
		time.Sleep(2 * sweepEvery)
		for team, l := range q.lanes {
			if !l.room.TryAcquire(2) {
				t.Errorf("the lane of team %d isn't empty", team)
			}
		}
		q.Delay(9, 0)
		if len(q.lanes) != 1 || !q.places.TryAcquire(3) {
			t.Errorf("%d lanes are left, or work still waits or has a place", len(q.lanes)-1)
		}
	})
}
