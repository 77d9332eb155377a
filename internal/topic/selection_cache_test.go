package topic

import (
	"fmt"
	"testing"
)

// A selection that has marked all its topics still matches them after it has dropped its cache.
func TestSelectionDropsItsCache(t *testing.T) {
	f, err := ParseFilters("a/**")
	if err != nil {
		t.Fatal(err)
	}
	table := NewTable()
	first, _ := table.Intern([]byte("a/first"))
	s := NewSelection(table, f)
	s.markAll(quickSearch)
	if s.completeBelow <= first {
		t.Fatal("the search has failed")
	}

	for i := range (softPages + 2) * resultsPerPage {
		id, _ := table.Intern(fmt.Appendf(nil, "b/c/%d", i))
		if id%resultsPerPage == 0 && (s.Match(id) || !s.Match(first)) {
			t.Fatalf("wrong result after %d topics", id)
		}
	}
	if s.results.Len() > softPages {
		t.Errorf("the cache has %d pages", s.results.Len())
	}
}
