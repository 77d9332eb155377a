package retention

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"chorale/internal/topic"

	"pgregory.net/rapid"
)

var someFilters = rapid.SampledFrom([]string{
	"a", "a/**", "a/b", "a/b/**", "a/b/c", "a/b/c/**", "a-b", "a-b/**", "x/y/**", "x/**",
})

var somePoints = rapid.SliceOfN(rapid.Custom(func(t *rapid.T) TrimPoint {
	return TrimPoint{someFilters.Draw(t, "filter"), rapid.Uint64Range(1, 20).Draw(t, "seq")}
}), 0, 8)

// TestTrimPointsModel checks that a topic's trim point is the highest matching one, regardless of insertion
// order. A filter's trim point must apply to every topic that it matches.
func TestTrimPointsModel(t *testing.T) {
	names := []string{"a", "a/b", "a/b/c", "a/b/c/d", "a/c", "a-b", "a-b/c", "x", "x/y", "x/y/z", "b"}
	rapid.Check(t, func(t *rapid.T) {
		first, then := somePoints.Draw(t, "first"), somePoints.Draw(t, "then")
		f := NewTrimPoints(first).With(then...)
		all := append(slices.Clone(first), then...)
		model := func(name string) (seq uint64) {
			for _, one := range all {
				if filters, err := topic.ParseFilters(one.Filter); err != nil {
					t.Fatal(err)
				} else if filters.Match(name) {
					seq = max(seq, one.Seq)
				}
			}
			return seq
		}
		var highest uint64
		for _, name := range names {
			if got, want := f.Of(name), model(name); got != want {
				t.Fatalf("%v: the floor of %s is %d, want %d", all, name, got, want)
			}
		}
		for _, one := range all {
			highest = max(highest, one.Seq)
		}
		if f.Highest() != highest {
			t.Fatalf("%v: the highest is %d, want %d", all, f.Highest(), highest)
		}
		if err := Check(f.List()); err != nil {
			t.Fatal(err)
		}
		if again := NewTrimPoints(f.List()); fmt.Sprint(again.List()) != fmt.Sprint(f.List()) {
			t.Fatalf("%v becomes %v", f.List(), again.List())
		}
		for i, one := range f.List() { // each says something that the others do not
			others := NewTrimPoints(slices.Delete(slices.Clone(f.List()), i, i+1))
			if others.Of(one.Filter) >= one.Seq {
				t.Fatalf("%v: %v says nothing", f.List(), one)
			}
		}
		for _, name := range append(names, "") {
			reach := f.Highest()
			if name != "" {
				reach = model(name)
				for _, one := range all {
					if strings.HasPrefix(one.Filter, name+"/") {
						reach = max(reach, one.Seq)
					}
				}
			}
			if f.Reach(name) != reach {
				t.Fatalf("%v reach %d at and below %q, want %d", all, f.Reach(name), name, reach)
			}
		}
		want := rapid.SliceOfN(rapid.SampledFrom([]string{
			"**", "a/**", "a/b", "a/*", "a/*/c", "*/y", "x/**", "x/y/**", "a/b/c/**", "a-b/c",
		}), 1, 3).Draw(t, "filters")
		oldest := f.Oldest(want)
		filters, err := topic.ParseFilters(want...)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if seq := model(name); filters.Match(name) && seq > 1 && !f.DeletesAfter(seq-2, want) {
				t.Fatalf("%v delete seq %d of %s, but nothing of %q", all, seq-1, name, want)
			}
			if filters.Match(name) && model(name) < oldest {
				t.Fatalf("%v: of %q all before %d has gone, of %s before %d", all, want, oldest, name, model(name))
			}
		}
	})
}

// TestOldest checks that Oldest returns the lowest trim point of the filters.
func TestOldest(t *testing.T) {
	f := NewTrimPoints([]TrimPoint{{"a/**", 10}, {"a/b/**", 20}, {"x", 5}})
	for _, c := range []struct {
		filters string
		want    uint64
	}{
		{"a/**", 10}, {"a/b/**", 20}, {"a/b", 20}, {"a/b/c/d", 20}, {"a/c", 10}, {"a/*/c", 10}, {"a/b/*", 20}, {"a", 10},
		{"a/**,x", 5}, {"a/b,a/c", 10}, {"x/**", 0}, {"x/y", 0}, {"**", 0}, {"*/b", 0}, {"*", 0}, {"a/b,q", 0},
	} {
		if got := f.Oldest(strings.Split(c.filters, ",")); got != c.want {
			t.Errorf("%s: %d, want %d", c.filters, got, c.want)
		}
	}
	var none *TrimPoints
	if none.Of("a") != 0 || none.Oldest([]string{"a"}) != 0 || none.Highest() != 0 || none.List() != nil ||
		none.With().List() != nil {
		t.Error("no floors have a floor")
	}
}

// TestRefusals checks that errors name the invalid value and the allowed ones.
func TestRefusals(t *testing.T) {
	for _, c := range []struct {
		rule Rule
		want string
	}{
		{Rule{"**", 1, 0, 0}, "whole stream"},
		{Rule{"a/*/c", 1, 0, 0}, "want a subtree"},
		{Rule{"a/**/b", 1, 0, 0}, "want a subtree"},
		{Rule{"", 1, 0, 0}, "empty"},
		{Rule{"/**", 1, 0, 0}, "empty"},
		{Rule{"a//b", 1, 0, 0}, "empty level"},
		{Rule{"a", 0, 0, 0}, "at least one limit"},
		{Rule{"a", 0, 0, MaxKeepLast + 1}, "at most 10000"},
		{Rule{"a", -1, 5, 0}, "above 0"},
		{Rule{"a", 5, math.MinInt64, 0}, "above 0"},
	} {
		if err := c.rule.Check(); !errors.Is(err, ErrBad) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%v: want %q, have %v", c.rule, c.want, err)
		}
	}
	for _, list := range [][]TrimPoint{{{"a", 0}}, {{"**", 1}}, {{"b", 1}, {"a", 1}}} {
		if err := Check(list); !errors.Is(err, ErrBad) {
			t.Errorf("%v: %v", list[:1], err)
		}
	}
}
