package groups

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestAssign checks that the slots are balanced, and that only those of the member that joins or leaves move.
func TestAssign(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		assigned := make([]string, rapid.IntRange(1, 20).Draw(rt, "slots"))
		var members []Member
		for step := range 30 {
			changed := fmt.Sprint(step)
			if i := rapid.IntRange(-len(members)-2, len(members)-1).Draw(rt, "leaves"); i < 0 {
				members = append(members, Member{ID: changed})
			} else {
				changed = members[i].ID
				members = slices.Delete(members, i, i+1)
			}
			next := assign(assigned, members)
			count := map[string]int{}
			for slot, id := range next {
				count[id]++
				if id != assigned[slot] && id != changed && assigned[slot] != changed {
					rt.Fatalf("%q became %q for member %s", assigned, next, changed)
				}
			}
			total := 0
			for _, m := range members {
				total += count[m.ID]
				if fair := len(next) / len(members); count[m.ID] != fair && count[m.ID] != fair+1 {
					rt.Fatalf("%q isn't balanced among %v", next, members)
				}
			}
			if len(members) > 0 && total != len(next) || !slices.Equal(assign(next, members), next) {
				rt.Fatalf("%q is incomplete or unstable for %v", next, members)
			}
			assigned = next
		}
	})
}

func TestAssignWithHungMembers(t *testing.T) {
	for _, c := range []struct {
		former, members string
		hung            map[string]int
		want            string
	}{
		{"AAABBB", "AB", map[string]int{"A": 1}, "BABBBB"},
		{"AABBCC", "ABC", map[string]int{"A": 0, "B": 3}, "ACCBCC"},
		{"BABBBB", "ABC", map[string]int{"A": 1}, "BABBCC"},
		{"BABBBB", "A", map[string]int{"A": 1}, "AAAAAA"},
		{"BABBBB", "AB", map[string]int{"A": 1, "B": 5}, "BABAAB"},
		{"AAABBB", "AB", map[string]int{"A": 4}, "BBBBBB"}, // the slot has moved already
		{"AB", "AB", map[string]int{"A": 7}, "BB"},         // the layout has changed
		{"A", "AB", map[string]int{"A": 0}, "A"},
		{"BABBBB", "AB", nil, "BABBAA"},
	} {
		var members []Member
		for id := range strings.SplitSeq(c.members, "") {
			m := Member{ID: id}
			if slot, hangs := c.hung[id]; hangs {
				m.OnlySlot = &slot
			}
			members = append(members, m)
		}
		if got := strings.Join(assign(strings.Split(c.former, ""), members), ""); got != c.want {
			t.Errorf("%s with the members %s, of which %v hang, became %s; want %s", c.former, c.members, c.hung, got, c.want)
		}
	}
}
