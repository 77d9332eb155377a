package cli

import (
	"fmt"
	"slices"
	"testing"
)

func TestNextLevels(t *testing.T) {
	all := []string{"app", "app/orders", "app/orders/cancelled", "app/orders/created", "apple/x", "web/access"}
	for _, c := range []struct {
		parent, word string
		want         []string
	}{
		{"", "", []string{"app", "app/", "apple/", "web/", "**"}},
		{"", "app", []string{"app", "app/", "apple/", "**"}},
		{"app/", "app/", []string{"app/orders", "app/orders/", "app/**"}},
		{"app/orders/", "app/orders/cr", []string{"app/orders/created", "app/orders/**"}},
		{"app/orders/", "app/orders/*", []string{"app/orders/**"}},
		{"", "nothing", []string{"**"}},
	} {
		if got := nextLevels(slices.Values(all), c.parent, c.word); !slices.Equal(got, c.want) {
			t.Errorf("%q: got %q, want %q", c.word, got, c.want)
		}
	}
	// Levels are counted, not the names below them.
	many := func(yield func(string) bool) {
		for i := range 5 * maxCompletions {
			if !yield(fmt.Sprintf("a/%05d", i)) {
				return
			}
		}
		yield("b")
	}
	if got := nextLevels(many, "", ""); !slices.Equal(got, []string{"a/", "b", "**"}) {
		t.Errorf("after many names of one level: got %q", got)
	}
	if got := nextLevels(many, "a/", "a/"); len(got) != maxCompletions+1 {
		t.Errorf("of a crowded level %d names are offered", len(got))
	}
}
