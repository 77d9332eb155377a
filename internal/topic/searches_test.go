package topic

import (
	"fmt"
	"testing"
)

// TestEqualSelectionsShareASearch lets many readers each match too few topics to pay for a search. Topics are added
// in between, and other slots of the same filter must not get the result.
func TestEqualSelectionsShareASearch(t *testing.T) {
	const topics, matchedByEach = 40_000, 1000
	table := NewTable()
	addTopics := func(n int) {
		for range n {
			table.Intern(fmt.Appendf(nil, "bank/accounts/%d/%d", table.Len()%10, table.Len()))
		}
	}
	addTopics(topics)
	table.Sort(t.Context())

	subtree, _ := ParseFilters("bank/accounts/7/**")
	for _, f := range []*Filters{subtree, subtree.InSlot(Slot{Count: 2}), subtree.InSlot(Slot{Number: 1, Count: 2})} {
		var checked []int
		for range 30 {
			addTopics(5)
			s := NewSelection(table, f)
			for id := table.Len() - matchedByEach; id < table.Len(); id++ {
				if name := table.Name(id); s.Match(id) != f.Match(name) {
					t.Fatalf("slot %v: wrong result for %s", f.Slot(), name)
				}
			}
			checked = append(checked, s.checked)
		}

		if checked[0] != matchedByEach || checked[len(checked)-1] != firstSearch {
			t.Errorf("slot %v: the selections have checked %v names", f.Slot(), checked)
		}
	}
}

// A list that was cut short must not count as a result, or its readers would miss topics.
func TestExtendGivesUpWithoutRoom(t *testing.T) {
	const topics = 10
	table := NewTable()
	for i := range topics {
		table.Intern(fmt.Appendf(nil, "orders/%d/paid", i))
	}

	s := NewSelection(table, mustParse(t, "orders/*/paid"))
	for room, want := range map[int]int{topics / 2: 0, topics - 1: 0, topics: topics} {
		if m := s.extend(matches{}, room); len(m.ids) != want || m.begun != (want > 0) {
			t.Errorf("with room for %d: got %+v", room, m)
		}
	}
}
