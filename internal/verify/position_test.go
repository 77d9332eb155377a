package verify

import (
	"fmt"
	"slices"
	"testing"

	"chorale/internal/retention"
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
	want := []Span{{"**", 1, 1, 1009, 9000, 999}, {"**", 0, 0, 1008, 9000, 0}}
	if err != nil || len(text) > maxShortBytes || !slices.Equal(short.Spans, want) || short.String() != text {
		t.Errorf("%s: %v", text, err)
	}
	if short.CheckFilters(p.Filters) != nil || short.CheckFilters(p.Filters[1:]) == nil {
		t.Error("the short position doesn't know its filters")
	}
}
