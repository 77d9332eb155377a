package retention

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/internal/topic"

	"pgregory.net/rapid"
)

// deleteAll deletes the topics one by one. Topic i has the ID i, and the seqs 2i+1 and 2i+2.
func deleteAll(names []string) (d *Deletions) {
	for i, name := range names {
		seq := uint64(2*i + 1)
		d = d.With(name, []Deleted{{ID: uint32(i), Name: name, First: seq, Last: seq + 1}}, seq+1)
	}
	return d
}

func audienceOf(filters ...string) *Audience {
	f, err := topic.ParseFilters(filters...)
	if err != nil {
		panic(err)
	}
	return &Audience{Filters: f}
}

// TestWidenLosesNothing checks that each notice is still contained in one, however few may remain.
func TestWidenLosesNothing(t *testing.T) {
	levels := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c"}), 1, 3)
	rapid.Check(t, func(t *rapid.T) {
		var list []*Notice
		for i := range rapid.IntRange(1, 40).Draw(t, "notices") {
			filter := strings.Join(levels.Draw(t, "levels"), "/") + rapid.SampledFrom([]string{"", "/*", "/**"}).Draw(t, "end")
			first := rapid.Uint64Range(1, 50).Draw(t, "first")
			last := rapid.Uint64Range(first, 50).Draw(t, "last")
			list = append(list, &Notice{Number: uint64(i + 1), Filter: filter, First: first, Last: last})
		}
		limit := rapid.IntRange(1, 10).Draw(t, "limit")
		wide := widen(slices.Clone(list), 0, limit)
		if len(wide) > limit {
			t.Fatalf("got %d notices, want at most %d", len(wide), limit)
		}
		for _, n := range list {
			if !slices.ContainsFunc(wide, func(w *Notice) bool {
				return topic.Covers(w.Filter, n.Filter) && w.Number >= n.Number && w.First <= n.First && w.Last >= n.Last &&
					w.BeginsAfter(n.First-1)
			}) {
				t.Fatalf("no notice stands for %+v", n)
			}
		}
	})
}

func TestBusyTeamWidensOnlyItsOwnNotices(t *testing.T) {
	names := []string{"quiet/one", "quiet/two"}
	for i := range 3 * MaxNotices {
		names = append(names, fmt.Sprint("busy/jobs/", i))
	}
	notices := deleteAll(names).Since(0)
	var wide []string
	for _, n := range notices {
		if !slices.Contains(names, n.Filter) {
			wide = append(wide, n.Filter)
		}
	}
	if len(notices) > MaxNotices || !slices.Equal(wide, []string{"busy/jobs/**"}) || notices[1].Filter != "quiet/two" {
		t.Errorf("got %d notices, of which %q are wide and the second is %+v", len(notices), wide, notices[1])
	}
}

func TestConcerned(t *testing.T) {
	for _, c := range []struct {
		notice         string
		filters        string
		want, ifMasked string
	}{
		{"a/x", "a/** b", "a/x", "a/**"},
		{"a/x", "a/y b/x", "", ""},
		{"a/**", "*/x", "a/x", "*/x"},
		{"a/**", "a/x/1 a/x/2 b", "a/x/**", "a/x/**"},
		{"a/*/c", "a/b", "", ""},
		{"_state/x", "_state/*", "_state/x", "_state/*"},
		{"_state/x", "**", "", ""},
		{"_state", "_state/**", "_state", "_state/**"},
		{"_state/**", "_state", "_state", "_state"},
	} {
		a := audienceOf(strings.Fields(c.filters)...)
		if got := a.Concerned(&Notice{Filter: c.notice}); got != c.want {
			t.Errorf("%s concerns %q of %s, want %q", c.notice, got, c.filters, c.want)
		}
		if got := a.Concerned(&Notice{Filter: mask(c.notice)}); got != c.ifMasked {
			t.Errorf("the mask of %s concerns %q of %s, want %q", c.notice, got, c.filters, c.ifMasked)
		}
	}
}

func TestSavedDeletions(t *testing.T) {
	d := deleteAll([]string{"customers/ada", "customers/grace", "other"}).without([]uint32{1}).Masked("*/ada")
	saved, err := json.Marshal(d)
	if err != nil || strings.Contains(string(saved), "ada") || !strings.Contains(string(saved), "grace") {
		t.Fatalf("got %s, %v; want only one name hidden", saved, err)
	}
	var back Deletions
	if err := json.Unmarshal(saved, &back); err != nil {
		t.Fatal(err)
	}
	if got, want := slices.Collect(back.Points), []TopicPoint{{0, 3}, {2, 7}}; !slices.Equal(got, want) {
		t.Errorf("got the points %v, want %v", got, want)
	}
	for _, bad := range []string{
		`{"before":9,"points":"AA=="}`, `{"before":2,"points":"AAM="}`, `{"before":9,"points":"CAM="}`,
		`{"count":1,"before":9,"notices":[null]}`, `{"count":1,"before":2,"notices":[{"filter":"a","first":1,"last":2}]}`,
	} {
		if json.Unmarshal([]byte(bad), &back) == nil {
			t.Errorf("%s was accepted", bad)
		}
	}
}
