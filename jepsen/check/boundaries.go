package check

import (
	"cmp"
	"slices"

	"chorale/jepsen/history"
)

// Boundaries checks that the answers about times have stayed true. Adjoining reads then have each message exactly once.
//
// It ignores removed messages, because a node no longer knows their times, and reserved ones, because a read can begin
// after them. It also ignores what was stored after a clock became wrong. The times of the other messages ascend (see
// Chain), so it is enough to look at the two messages around each boundary.
func Boundaries(h *history.History, stream []history.Message) []Finding {
	kept := slices.DeleteFunc(slices.Clone(stream), func(m history.Message) bool {
		afterWrongClock := h.WrongClock != nil && m.Seq > *h.WrongClock
		return m.Removed() || m.Reserved() || afterWrongClock
	})

	f := findings{name: "moment-not-final"}
	for _, b := range h.Boundaries {
		i, _ := slices.BinarySearchFunc(kept, b.Seq+1, func(m history.Message, seq uint64) int {
			return cmp.Compare(m.Seq, seq)
		})
		if i < len(kept) && kept[i].Time < b.Time {
			f.add("a read was told that the messages before the time %d end at seq %d, but %v follows", b.Time, b.Seq, kept[i])
		}
		if i > 0 && kept[i-1].Time >= b.Time {
			f.add("a read was told that the messages up to seq %d are before the time %d, but %v isn't",
				b.Seq, b.Time, kept[i-1])
		}
	}
	return f.list
}
