package groups

import (
	"cmp"
	"slices"
)

// assign computes a rebalance: it returns the ID of the member that should have each slot. The members are in the order
// in which they have joined. The ID "" means that a slot has no member.
//
// A member with OnlySlot keeps that slot, because the next owner would probably hang on the same message. It gets
// further slots only if all members hang. If A hangs in slot 1, [A A A B B B] becomes [B A B B B B].
func assign(former []string, members []Member) []string {
	next := make([]string, len(former))
	var working []Member
	for _, m := range members {
		if m.OnlySlot == nil {
			working = append(working, m)
		} else if slot := *m.OnlySlot; slot < len(former) && former[slot] == m.ID {
			next[slot] = m.ID
		}
	}
	if working == nil {
		working = members
	}

	var slots []int
	var owners []string
	for slot, id := range next {
		if id == "" {
			slots = append(slots, slot)
			owners = append(owners, former[slot])
		}
	}
	for i, id := range divide(owners, working) {
		next[slots[i]] = id
	}
	return next
}

// divide gives each slot to a member, so that the numbers of slots of any two members differ by at most one. Of all
// such results, it has the fewest changes to the former assignment, because a slot pauses while it moves. If C joins
// the assignment [A A A B B B], the result is [A A C B B C].
func divide(former []string, members []Member) []string {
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
