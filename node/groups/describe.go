package groups

import (
	"slices"
	"time"

	"chorale/api"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// This file turns a stored group into its description in the API, and judges its state for operators.

// PageBytes is the size at which a listing of groups or dead letters ends a response.
const PageBytes = 256 << 10

// Describe returns a group without its lag and its states. The end is that of the stream. The failures have their
// topics and reasons only if readable is true: the caller may subscribe to the group. A reason can quote a payload.
func (s State) Describe(g Group, slots []Slot, cluster string, end uint64, readable bool) (*api.Group, error) {
	out := &api.Group{Name: g.Name, Filters: g.Filters, KeyLevels: uint32(g.KeyLevels)}
	for _, skip := range g.Skips {
		out.Skips = append(out.Skips, skip.Describe())
	}

	assigned := map[string][]uint32{}
	for number, id := range g.Assigned {
		slot := slots[number]
		owner, _ := g.Owner(slot)
		out.Slots = append(out.Slots, &api.GroupSlot{
			Number:   uint32(number),
			Owner:    owner.ID,
			Lease:    slot.Lease,
			Seq:      slot.Position.Seq,
			Position: g.Resume(slot, cluster).String(),
			Moved:    timestamppb.New(time.Unix(0, slot.Moved)),
			Failure:  slot.Failure.describe(readable),
		})
		assigned[id] = append(assigned[id], uint32(number))
	}

	for _, m := range g.Members {
		out.Members = append(out.Members, &api.GroupMember{
			Id: m.ID, Name: m.Name, NodeId: m.Node, Joined: timestamppb.New(time.Unix(0, m.Joined)), Slots: assigned[m.ID],
			Differs: g.Differs(m), // it gets no slots, because it asks for other filters or key levels
		})
	}

	l, err := s.Letters(g.Name)
	if len(l.Roots) > 0 { // a member has named a dead-letter topic
		out.DeadLetters = &api.DeadLetterCounts{
			Topics: l.Roots, Waiting: l.Waiting, Total: l.Total, End: end, Retrying: l.Retrying(),
		}
	}
	return out, err
}

func (f Failure) describe(readable bool) *api.Failure {
	if f.Seq == 0 {
		return nil
	}

	out := &api.Failure{Seq: f.Seq, Gap: f.Gap, Since: timestamppb.New(time.Unix(0, f.Since))}
	if readable {
		out.Topic, out.Reason, out.Part = f.Topic, f.Reason, f.Part
		if forgotten := f.Gap && f.Topic == "" && f.Reason == ""; forgotten { // a deletion removes both texts
			out.Reason = "its topic may have been deleted: see the member's log"
		}
	}
	return out
}

// lateAfter is the lag from which on a group or a slot is behind or stuck.
const lateAfter = time.Minute

// SetStates judges a group and its slots by the other fields of their description.
func SetStates(g *api.Group) {
	for _, slot := range g.Slots {
		slot.State = stateOf(g, slot.Lag, slot)
	}
	g.State = stateOf(g, g.Lag, g.Slots...)
	if g.DeadLetters.GetWaiting() > 0 {
		g.State = min(g.State, api.Group_DEAD_LETTERS) // the worst state has the lowest number
	}
}

// stateOf judges some slots of a group, which have this lag together.
// Stalled is how long messages have waited while a position hasn't moved. Age is that of the oldest unhandled message.
func stateOf(g *api.Group, lag *api.Lag, slots ...*api.GroupSlot) api.Group_State {
	switch {
	case slices.ContainsFunc(slots, func(s *api.GroupSlot) bool { return s.Failure != nil }):
		return api.Group_STUCK
	case lag == nil:
		return api.Group_UNKNOWN
	case len(g.Members) == 0 && lag.Messages.GetHigh() == 0 && lag.Deletions == 0:
		return api.Group_IDLE
	case len(g.Members) == 0:
		return api.Group_STOPPED
	case lag.Stalled.AsDuration() >= lateAfter:
		return api.Group_STUCK
	case lag.Age.AsDuration() >= lateAfter:
		return api.Group_BEHIND
	}
	return api.Group_OK
}
