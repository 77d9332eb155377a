package subscription

import (
	"fmt"
	"slices"
	"testing"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
)

func TestNoteForgotten(t *testing.T) {
	filters, _ := topic.ParseFilters("*/x", "quiet")
	s := &Subscription{notices: notices{audience: &retention.Audience{Filters: filters}}, exact: true, Until: 20}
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
	s := &Subscription{notices: notices{audience: &retention.Audience{Filters: filters}}}
	s.noteForgotten(new(retention.Deletions).WithExpired(topics, nil), 0)
	if got := s.Forgotten(); len(got) > maxReports+300 || got[len(got)-1] != (Forgotten{"a/299/*", 0, 300}) {
		t.Errorf("got %d reports, and the last is %v", len(got), got[len(got)-1])
	}
}

func TestHeldReaderLearnsOfExpiry(t *testing.T) {
	table, filters := topic.NewTable(), topic.EveryTopic()
	id, _ := table.Intern([]byte("a"))
	notice := retention.Notice{Seq: 3, Filter: "a", Awaited: true, Held: true}
	gone := new(retention.Deletions).With(notice, []retention.Deleted{{ID: id, First: 1, Last: 2}})
	for held, want := range map[recovery.Held]bool{
		{}: true, {Filters: filters}: false, {Filters: filters, After: 3}: true,
	} {
		source := recovery.Source{Topics: table, Held: held}
		s := &Subscription{source: source, cursor: recovery.NewCursor(source, filters, 0)}
		if got := s.hidden(gone, Deleted{Topic: id, Last: 2}); got != want {
			t.Errorf("%+v: hidden is %v", held, got)
		}
	}
}

// A trim point is no gap for a read of the past just because other topics under it were forgotten.
func TestMayLackForgotten(t *testing.T) {
	gone := new(retention.Deletions).WithExpired([]retention.Deleted{{Name: "app/rare/1", First: 5, Last: 5}}, nil)
	for filter, want := range map[string]bool{"*/log": false, "sys/**": false, "*/rare/*": true, "app/rare/1": true} {
		filters, _ := topic.ParseFilters(filter)
		s := Subscription{Until: 7, notices: notices{audience: &retention.Audience{Filters: filters}}}
		if got := s.mayLackForgotten(gone, retention.TrimPoint{Filter: "app/**", Seq: 9}); got != want {
			t.Errorf("%s: got %v, want %v", filter, got, want)
		}
	}
}
