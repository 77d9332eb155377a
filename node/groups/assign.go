package groups

import (
	"cmp"
	"slices"
)

// assign computes a rebalance: it returns the ID of the member that should have each slot. The numbers of slots of any
// two members differ by at most one. Of all such results, it has the fewest changes to the former assignment, because
// a slot pauses while it moves. If C joins the assignment [A A A B B B], the result is [A A C B B C].
//
// The members are in the order in which they have joined. The ID "" means that a slot has no member.
func assign(former []string, members []Member) []string {
	next := make([]string, len(former))
	if len(members) == 0 {
		return next
	}

	had := map[string]int{}
	for _, id := range former {
		had[id]++
	}

	// If the slots don't divide evenly, the members that had the most get one more. Then come the oldest members.
	members = slices.Clone(members)
	slices.SortStableFunc(members, func(a, b Member) int { return cmp.Compare(had[b.ID], had[a.ID]) })
	capacity := map[string]int{}
	for i, m := range members {
		capacity[m.ID] = len(next) / len(members)
		if i < len(next)%len(members) {
			capacity[m.ID]++
		}
	}

	// Members keep their slots as far as their share allows. The slots that remain go to those with too few.
	for slot, id := range former {
		if capacity[id] > 0 {
			next[slot] = id
			capacity[id]--
		}
	}
	for _, m := range members {
		for ; capacity[m.ID] > 0; capacity[m.ID]-- {
			next[slices.Index(next, "")] = m.ID
		}
	}
	return next
}
