package verify

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/topic"
)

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
