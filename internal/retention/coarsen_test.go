package retention

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestCoarsenSparesSmallSubtrees(t *testing.T) {
	small := []TrimPoint{{"a/quiet/x", 1}, {"b", 2}, {"b/x", 3}, {"b/y", 4}}
	all := slices.Clone(small)
	for i := range uint64(100) {
		all = append(all, TrimPoint{fmt.Sprintf("a/random/%d/x", i), 10 + i})
		all = append(all, TrimPoint{fmt.Sprintf("c/%d/%d/%d", i%2, i/2%2, i), 10 + i})
	}
	got := NewTrimPoints(all).Coarsen(9, NewTrimPoints([]TrimPoint{{WholeStream, 200}})).List()
	want := NewTrimPoints(append(small, TrimPoint{"a/random/**", 109}, TrimPoint{"c/0/**", 108},
		TrimPoint{"c/1/0/**", 107}, TrimPoint{"c/1/1/**", 109})).List()
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestCoarsen(t *testing.T) {
	names := rapid.Map(rapid.SliceOfN(rapid.SampledFrom([]string{"a", "a-", "b", "c"}), 1, 3), func(l []string) string {
		return strings.Join(l, "/")
	})
	rapid.Check(t, func(t *rapid.T) {
		var within, set *TrimPoints
		var added []TrimPoint
		limit := rapid.IntRange(1, 8).Draw(t, "limit")
		for range 5 {
			filter := rapid.SampledFrom([]string{"**", "a/**", "a", "a/b/**", "b/**", "c/c/**"}).Draw(t, "filter")
			within = within.With(TrimPoint{filter, rapid.Uint64Range(1, 50).Draw(t, "trim point")})
			for _, name := range rapid.SliceOfN(names, 5, 20).Draw(t, "names") {
				if highest := within.Of(name); highest > 0 {
					added = append(added, TrimPoint{name, rapid.Uint64Range(1, highest).Draw(t, "seq")})
					set = set.With(added[len(added)-1])
				}
			}
			if set = set.Coarsen(limit, within); len(set.List()) > limit+len(within.List()) {
				t.Fatalf("too many points: %v", set.List())
			}
			if i := slices.IndexFunc(added, func(p TrimPoint) bool { return set.Of(p.Filter) < p.Seq }); i >= 0 {
				t.Fatalf("%v doesn't cover %v", set.List(), added[i])
			}
			if slices.ContainsFunc(set.List(), func(p TrimPoint) bool { return p.Seq > within.Of(p.Filter) }) {
				t.Fatalf("%v covers more than %v", set.List(), within.List())
			}
		}
	})
}
