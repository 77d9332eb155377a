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
	s := &Subscription{tombstones: tombstones{audience: &retention.Audience{Filters: filters}}, exact: true, Until: 20}
	var gone *retention.Deletions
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
		{"late/x", 21, nil},
	} {
		gone = gone.WithExpired([]retention.Deleted{{Name: c.filter, First: c.last, Last: c.last}}, nil)
		s.noteForgotten(gone, 10)
		if got := s.Forgotten(); !slices.Equal(got, c.want) {
			t.Errorf("after %s up to seq %d: got %v, want %v", c.filter, c.last, got, c.want)
		}
	}
}

// TestNoteForgottenIsBounded checks that a subscriber can't multiply the reports by the number of its filters.
func TestNoteForgottenIsBounded(t *testing.T) {
	var list []string
	var topics []retention.Deleted
	for i := range 300 {
		list = append(list, fmt.Sprint("a/*/", i))
		topics = append(topics, retention.Deleted{Name: fmt.Sprintf("a/%d/**", i), First: 1, Last: uint64(i + 1)})
	}
	filters, _ := topic.ParseFilters(list...)
	s := &Subscription{tombstones: tombstones{audience: &retention.Audience{Filters: filters}}}
	s.noteForgotten(new(retention.Deletions).WithExpired(topics, nil), 0)
	if got := s.Forgotten(); len(got) > maxReports+300 || got[len(got)-1] != (Forgotten{"a/299/*", 0, 300}) {
		t.Errorf("got %d reports, and the last is %v", len(got), got[len(got)-1])
	}
}

// A trim point is no gap for a read of the past just because other topics under it were forgotten.
func TestMayLackForgotten(t *testing.T) {
	gone := new(retention.Deletions).WithExpired([]retention.Deleted{{Name: "app/rare/1", First: 5, Last: 5}}, nil)
	for filter, want := range map[string]bool{"*/log": false, "sys/**": false, "*/rare/*": true, "app/rare/1": true} {
		filters, _ := topic.ParseFilters(filter)
		s := Subscription{Until: 7, tombstones: tombstones{audience: &retention.Audience{Filters: filters}}}
		if got := s.mayLackForgotten(gone, retention.TrimPoint{Filter: "app/**", Seq: 9}); got != want {
			t.Errorf("%s: got %v, want %v", filter, got, want)
		}
	}
}

// TestEmptiedTopics checks that a subscription finds all its emptied topics, with its own list and with the shared one.
func TestEmptiedTopics(t *testing.T) {
	for _, topics := range []int{3, 2 * fewTopics} {
		f := newFollower(t)
		for i := range topics {
			f.publish(1, fmt.Sprint("a/", i))
		}
		f.source.Topics.Sort(t.Context())

		points := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "a/**", Seq: f.state.End() + 1}})
		s := f.open(Request{})
		if got := len(s.emptiedBy(f.topicsAt(points), points)); got != topics {
			t.Errorf("got %d emptied topics, want %d", got, topics)
		}
		if shared := s.emptied.tooMany; shared != (topics > fewTopics) {
			t.Errorf("%d topics: uses the shared list: %t", topics, shared)
		}
	}
}
