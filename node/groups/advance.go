package groups

import (
	"context"

	"chorale/internal/message"
	"chorale/node/replica/registers"
)

// Advance moves slots forward to a seq, up to which they have nothing to handle. A member commits only after a message,
// so the position of an idle slot would otherwise fall behind retention. The leader calls Advance after it has measured
// the group's lag.
//
// Advance leaves out the slots that have changed since the caller read them. The owners aren't told: their next commit
// is checked against their previous one, and not against the advanced position.
func (gs *Groups) Advance(ctx context.Context, seen Group, idle []Slot, until uint64) error {
	_, err := gs.update(ctx, gs.o.Write, func(s State) (registers.Change, error) {
		g, err := s.Group(seen.Name)
		// The caller's measurement is void after a seek or a new layout, or if the group has begun or ceased to handle
		// the events of deletions.
		if err != nil || g.Generation != seen.Generation || g.Deletions != seen.Deletions {
			return registers.Change{}, err
		}

		var writes []message.Write
		for _, slot := range idle {
			if s.Changed(g, []Slot{slot}) {
				continue
			}

			// A failure is a blocker that the member has reported. Clearing the owner ends the member's lease.
			if seq := slot.Failure.Seq; seq > slot.Position.Seq && seq <= until {
				slot.Failure, slot.owner = Failure{}, "" // its cause is gone, so the member must start over
			}
			slot.Position.Spans = nil // its unverified ranges
			slot.Position = slot.Position.At(until)
			writes = append(writes, slot.write(g.Name))
		}

		if writes == nil {
			return registers.Change{}, nil
		}
		// Each write requires that its slot is still as it was read, and g.unchanged requires that of the group.
		return registers.Change{Writes: append(writes, g.unchanged())}, nil
	})
	return err
}

// NoteWaiting restarts the time for which a slot counts as stalled, because the slot is waiting for its node. The node
// has sent the messages up to the seq "sent". If the member hasn't committed all of those, nothing changes.
func (gs *Groups) NoteWaiting(ctx context.Context, name string, number int, lease, sent uint64) error {
	_, err := gs.update(ctx, gs.o.Write, func(s State) (registers.Change, error) {
		g, err := s.Group(name)
		if err != nil || number >= g.Slots() {
			return registers.Change{}, err
		}
		slot, err := s.Slot(name, number)
		if err != nil || !g.honors(slot, lease) || slot.Position.Seq < sent {
			return registers.Change{}, err
		}

		slot.Moved = gs.o.Now().UnixNano()
		return registers.Change{Writes: []message.Write{slot.write(name), g.unchanged()}}, nil
	})
	return err
}
