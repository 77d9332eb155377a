package groups

import (
	"testing"
	"time"

	"chorale/api"
)

func TestGroupStates(t *testing.T) {
	lag := func(age, stalled time.Duration) *api.Lag {
		return &api.Lag{Messages: &api.Amount{High: uint64(age)}, Age: api.Duration(age), Stalled: api.Duration(stalled)}
	}
	for name, c := range map[string]struct {
		members     int
		lag         *api.Lag
		failure     *api.Failure
		letters     uint64
		group, slot api.Group_State
	}{
		"busy":          {members: 1, lag: lag(time.Second, time.Second), group: api.Group_OK, slot: api.Group_OK},
		"nothing to do": {lag: lag(0, time.Hour), group: api.Group_IDLE, slot: api.Group_IDLE},
		"not measured":  {members: 1, group: api.Group_UNKNOWN, slot: api.Group_UNKNOWN},
		"slow":          {members: 1, lag: lag(time.Minute, time.Second), group: api.Group_BEHIND, slot: api.Group_BEHIND},
		"hung":          {members: 2, lag: lag(time.Minute, time.Minute), group: api.Group_STUCK, slot: api.Group_STUCK},
		"blocked":       {failure: &api.Failure{}, letters: 1, group: api.Group_STUCK, slot: api.Group_STUCK},
		"down":          {lag: lag(time.Second, 0), letters: 1, group: api.Group_STOPPED, slot: api.Group_STOPPED},
		"gave up":       {members: 1, lag: lag(0, 0), letters: 1, group: api.Group_DEAD_LETTERS, slot: api.Group_OK},
	} {
		g := &api.Group{
			Members: make([]*api.GroupMember, c.members), Lag: c.lag, DeadLetters: &api.DeadLetterCounts{Waiting: c.letters},
			Slots: []*api.GroupSlot{{Lag: c.lag, Failure: c.failure}},
		}
		SetStates(g)
		if g.State != c.group || g.Slots[0].State != c.slot {
			t.Errorf("%s: the group is %v and its slot %v, want %v and %v", name, g.State, g.Slots[0].State, c.group, c.slot)
		}
	}
}
