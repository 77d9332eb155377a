package groups

import (
	"context"
	"slices"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// SkipIdle moves slots forward to a seq, in all groups whose filters overlap the given one. The function idle must
// report whether a slot has neither a message nor a gap up to that seq.
//
// A position that stays behind is still right. So SkipIdle leaves out a group that changes meanwhile or can't be
// written, and stops when ctx ends.
func (gs *Groups) SkipIdle(ctx context.Context, filter string, seq uint64, idle func(Group, Slot) bool) {
	s := gs.State()
	overlaps := func(name string) bool {
		g, _ := s.Group(name)
		return slices.ContainsFunc(g.Filters, func(f string) bool { return topic.Overlap(f, filter) })
	}
	for _, name := range s.Names(overlaps) {
		g, slots, err := s.WithSlots(name)
		if ctx.Err() != nil {
			return
		}
		var unit []message.Entry
		for _, slot := range slots {
			if err == nil && max(slot.Position.Seq, slot.Position.Latest) < seq && idle(g, slot) {
				slot.Position = slot.Position.At(seq)
				unit = append(unit, slot.write(name).Entry())
			}
		}
		if len(unit) > 0 {
			_, _ = gs.o.Write(ctx, append(unit, g.unchanged().Entry()))
		}
	}
}
