package groups

import (
	"context"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/replica/erasure"
	"chorale/raftfsm"
)

// enoughGroups is the number of groups after which a deletion isn't compared with further ones. It must wait anyway,
// and the limit bounds the memory for the result.
const enoughGroups = 250

// Consumers tells deletions and erasures what they need to know about groups. A group can keep copies of messages, for
// example in a database. If it handles deletions, each slot gets an event for the deleted topics. The deletion is
// pending for the group until all those slots have committed a position at or after the event.
type Consumers struct{}

// Behind implements erasure.Consumers. It returns the groups that have pending deletions, or have missed the event of
// an erasure by a skip or a seek. A deletion is awaited until the leader has found that no group needs its exact event.
// Behind can take long, because it compares each group that handles deletions with each awaited deletion.
func (Consumers) Behind(
	ctx context.Context, all raftfsm.Registers, deletions *retention.Deletions,
) ([]erasure.Consumer, error) {
	state := State{all, newDecoded()}
	awaited := deletions.Awaited()
	waitsFor := map[uint64]int{} // the number of groups, by the seq of the deletion

	var behind []erasure.Consumer
	for _, name := range state.Names(func(string) bool { return true }) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}

		g, err := state.Group(name)
		if err != nil {
			return nil, err
		}

		c := erasure.Consumer{Name: name, Filters: g.Filters, Missed: g.Missed}
		if g.Deletions && len(awaited) > 0 {
			_, slots, err := state.WithSlots(name)
			if err != nil {
				return nil, err
			}
			c.Pending = g.pendingAmong(awaited, slots, deletions)
		}
		if len(c.Pending) == 0 && len(c.Missed) == 0 {
			continue
		}
		behind = append(behind, c)

		for _, n := range c.Pending {
			waitsFor[n.Seq]++
		}
		awaited = slices.DeleteFunc(awaited, func(n *retention.Tombstone) bool { return waitsFor[n.Seq] >= enoughGroups })
	}
	return behind, nil
}

// HaveFailure implements erasure.Consumers. It reports whether a slot still stores the failure of an erased message,
// which names its topic and may quote its payload. Groups.ForgetFailures removes such failures.
func (Consumers) HaveFailure(all raftfsm.Registers, isErased func(topic string, seq uint64) bool) bool {
	for range deletedFailures(all, isErased) {
		return true
	}
	return false
}

// PendingDeletions returns one tombstone for each deletion that waits for the group, oldest first.
func (g Group) PendingDeletions(slots []Slot, deletions *retention.Deletions) []*retention.Tombstone {
	if !g.Deletions {
		return nil
	}
	return g.pendingAmong(deletions.Awaited(), slots, deletions)
}

// pendingAmong returns those of the awaited deletions whose event a slot has yet to get.
func (g Group) pendingAmong(
	awaited []*retention.Tombstone, slots []Slot, deletions *retention.Deletions,
) (pending []*retention.Tombstone) {
	filters, err := topic.ParseFilters(g.Filters...)
	if err != nil { // they were checked before they were stored
		return nil
	}
	wholeGroup := &retention.Audience{Filters: filters}

	passed := slots[0].Position.Seq
	for _, slot := range slots {
		passed = min(passed, slot.Position.Seq)
	}

	for _, n := range awaited {
		if n.Seq <= passed {
			continue
		}

		tombstones := deletions.At(n.Seq)
		waitsFor := func(slot Slot) bool {
			return slot.Position.Seq < n.Seq &&
				getsEvent(&retention.Audience{Filters: filters.InSlot(g.Topics(slot.Number))}, tombstones)
		}
		// Most deletions don't concern the group at all, so the first test saves one for each slot.
		if getsEvent(wholeGroup, tombstones) && slices.ContainsFunc(slots, waitsFor) {
			pending = append(pending, n)
		}
	}
	return pending
}

func getsEvent(reader *retention.Audience, tombstones []*retention.Tombstone) bool {
	return slices.ContainsFunc(tombstones, func(n *retention.Tombstone) bool { return len(reader.Narrow(n)) > 0 })
}

// HandlersOf returns the names of the groups that would handle the deletion of a filter. They may have copies even if
// the cluster has no matching topic any more.
func (s State) HandlersOf(filter string) []string {
	overlaps := func(own string) bool { return topic.Overlap(own, filter) }
	return s.Names(func(name string) bool {
		g, err := s.Group(name)
		return err == nil && g.Deletions && slices.ContainsFunc(g.Filters, overlaps)
	})
}
