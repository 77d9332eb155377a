package verify

import (
	"testing"

	"chorale/api"
)

func TestGapsBelowAWatermark(t *testing.T) {
	p := NewWatermarks(&api.Watermarks{Watermarks: []*api.Watermark{{
		Filters: []string{"**"}, Seqs: []uint64{50},
		Unverified: []*api.UnverifiedRange{{Filter: "a/**", After: 10, Last: 20}},
	}}})
	for gap, passed := range map[Expired]bool{
		{Topic: "a/1", Last: 10}: true,
		{Topic: "a/1", Last: 20}: false,
		{Topic: "a/1", Last: 21}: true,
		{Topic: "a/*", Last: 21}: false,
		{Topic: "b/1", Last: 20}: true,
		{Topic: "b/*", Last: 50}: true,
		{Topic: "b/1", Last: 51}: false,
	} {
		if got := p.hasGap(Gap{Expired: gap}); got != passed {
			t.Errorf("%v: passed is %v", gap, got)
		}
	}
}
