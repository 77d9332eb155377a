package verify

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// A short position fits into a header however many policies there are, and still covers each deleted range.
func TestShortPosition(t *testing.T) {
	p := Position{Cluster: "c", Seq: 5000, History: History{End: 9000}}
	for i := range uint64(1000) {
		filter := fmt.Sprintf("customers/%d/**", i)
		p.Filters = append(p.Filters, filter)
		p.Spans = append(p.Spans, Span{Filter: filter, From: i, After: i, Last: i + 10, Until: 9000, Version: i % 2 * i})
		p.History.starts = append(p.History.starts, retention.TrimPoint{Filter: filter, Seq: 5001})
	}
	text := p.Short().String()
	short, err := ParsePosition(text)
	want := []Span{{"**", 1, 1, 1009, 9000, 999, false}, {"**", 0, 0, 1008, 9000, 0, true}}
	if err != nil || len(text) > maxShortBytes || !slices.Equal(short.Spans, want) || short.String() != text {
		t.Errorf("%s: %v", text, err)
	}
	if short.CheckFilters(p.Filters) != nil || short.CheckFilters(p.Filters[1:]) == nil {
		t.Error("the short position doesn't know its filters")
	}
}

// TestShortPositionPinsStarts checks that no start can move after a resume, however many there are. They stay exact as
// long as those of the subscriber's own subtrees fit.
func TestShortPositionPinsStarts(t *testing.T) {
	for own, exact := range map[int]bool{1: true, 20: true, 200: false} {
		for _, spans := range [][]Span{nil, {{Filter: "own/x", Last: 5, Until: 9000}}} {
			p := Position{Cluster: "c", Seq: 10, Filters: []string{"own/**"}, Spans: spans, History: History{End: 9000}}
			for i := range 100 + own {
				filter := fmt.Sprintf("own/%d/**", i)
				if i < 100 {
					filter = fmt.Sprintf("other/%d/**", i)
				}
				p.History.starts = append(p.History.starts, retention.TrimPoint{Filter: filter, Seq: uint64(100 + i)})
			}
			p.History.Pinned = p.History.Unread()
			if spans != nil && own == 20 { // an open span halves the room
				p.History = p.History.without(func(s retention.TrimPoint) bool { return s.Seq >= 210 })
			}

			text := p.Short().At(p.Seq).String()
			got := must.Get(ParsePosition(text)).History
			if len(text) > maxShortBytes || (spans != nil && got.Unread().Of("own/x") > 0) {
				t.Errorf("%d subtrees: %s is too long, or excuses an open span", own, text)
			}
			for _, s := range p.History.starts[100:] {
				kept := got.Unread().Of(s.Filter) > p.Seq && got.MaxStart(s.Filter) == s.Seq
				if got.MaxStart(s.Filter) > s.Seq || (exact && !kept) {
					t.Errorf("%d subtrees: %s has lost the start %v", own, text, s)
				}
			}
		}
	}
}

// TestShortPositionAfterManyResumes is about a subscriber that lags, and resumes again and again inside the deleted
// part of two subtrees. Its position must not claim that any other messages are deleted.
func TestShortPositionAfterManyResumes(t *testing.T) {
	p := Position{Cluster: "c", Seq: 1000, Spans: []Span{{"a/**", 10, 10, 20, 5000, 0, false}}}
	for seq := uint64(100); seq < p.Seq; seq += 10 {
		for _, filter := range []string{"a/**", "b/**"} {
			p.Spans = addSpan(p.Spans, Span{filter, seq, seq, seq + 10, 5000 + seq, 0, false})
		}
	}
	before := slices.Clone(p.Spans)
	want := []Span{
		{"a/**", 10, 10, 20, 5000, 0, false}, {"a/**", 10, 100, 1000, 5990, 0, false},
		{"b/**", 100, 100, 1000, 5990, 0, false},
	}
	if got := p.Short().Spans; !slices.Equal(got, want) {
		t.Errorf("the spans are %v, want %v", got, want)
	}
	if !slices.Equal(p.Spans, before) {
		t.Error("Short has changed the spans of the original")
	}
}

// TestSubtreesOfPositionAreChecked forges positions, whose checksum anybody can compute.
func TestSubtreesOfPositionAreChecked(t *testing.T) {
	filters := map[string]bool{
		"**": true, "a/**": true, "a/*/b": true, "_audit": true,
		"": false, "//": false, strings.Repeat("a/", 40) + "a": false, strings.Repeat("a", 2000): false,
	}
	for _, field := range []string{"unread=", "pinned=1+", "deleted=0-0-1-2+"} {
		for filter, valid := range filters {
			text := PositionPrefix + "cluster=x&filters=x&seq=1&" + field + filter
			if _, err := ParsePosition(text + "&sum=" + checksum([]byte(text))); (err == nil) != valid {
				t.Errorf("%s%.20s: got %v", field, filter, err)
			}
		}
	}
}

func TestErrorAboutOtherFiltersIsShort(t *testing.T) {
	filters := slices.Repeat([]string{strings.Repeat("a", 1000)}, 1000)
	long := Position{Filters: filters}
	for _, p := range []Position{long, long.Short()} {
		if text := p.CheckFilters(filters[1:]).Error(); len(text) > 2<<10 {
			t.Errorf("the error has %d bytes", len(text))
		}
	}
}

// TestPositionWithMostFilters restarts a program that has added filters up to the limit, and adds them at every start.
func TestPositionWithMostFilters(t *testing.T) {
	var filters []string
	for i := range topic.MaxFilters {
		filters = append(filters, fmt.Sprintf("a/%05d", i))
	}

	p, err := ParsePosition(Position{Cluster: "c", Seq: 7, Filters: filters}.String())
	must.OK(t, err)
	_, all, err := p.AddFilters(p.Filters, filters[:100])
	must.OK(t, err)
	must.Equal(t, all, filters)
}
