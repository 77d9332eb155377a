package subscription

import (
	"fmt"
	"slices"
	"testing"

	"chorale/internal/retention"
	"chorale/internal/topic"
)

func TestNoteForgotten(t *testing.T) {
	filters, _ := topic.ParseFilters("*/x", "quiet")
	s := &Subscription{Filters: filters.Canonical(), filters: filters}
	var points *retention.TrimPoints
	for _, c := range []struct {
		filter string
		last   uint64
		want   []Forgotten
	}{
		{"passed/x", 10, nil},
		{"a/other", 11, nil},
		{"a/x", 12, []Forgotten{{"a/x", 0, 12}}},
		{"crowded/**", 13, []Forgotten{{"crowded/x", 0, 13}}},
		{"crowded/**", 14, []Forgotten{{"crowded/x", 0, 14}}},
		{"b/other/**", 15, nil},
	} {
		points = points.With(retention.TrimPoint{Filter: c.filter, Seq: c.last + 1})
		s.noteForgotten(points, 10)
		if got := s.Forgotten(); !slices.Equal(got, c.want) {
			t.Errorf("after %s up to seq %d: got %v, want %v", c.filter, c.last, got, c.want)
		}
	}
}

// TestNoteForgottenIsBounded checks that a subscriber can't multiply the reports by the number of its filters.
func TestNoteForgottenIsBounded(t *testing.T) {
	var list []string
	points := []retention.TrimPoint{{Filter: "other/team/**", Seq: 9}, {Filter: "a/deeper/than/filters/**", Seq: 9}}
	for i := range 300 {
		list = append(list, fmt.Sprint("a/*/", i))
		points = append(points, retention.TrimPoint{Filter: fmt.Sprintf("a/%d/**", i), Seq: 9})
	}
	filters, _ := topic.ParseFilters(list...)
	s := &Subscription{Filters: filters.Canonical(), filters: filters}
	s.noteForgotten(retention.NewTrimPoints(points), 0)
	if got := s.Forgotten(); len(got) != 300 || got[0] != (Forgotten{"a/0/**", 0, 8}) {
		t.Errorf("got %d reports, and the first is %v", len(got), got[0])
	}
}
