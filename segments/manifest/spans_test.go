package manifest

import (
	"math"
	"slices"
	"testing"

	"chorale/internal/must"
)

// TestSpans checks that an edit is validated only near the ranges that it changes, however long the manifest is.
func TestSpans(t *testing.T) {
	var m Manifest
	for i := range uint64(10) {
		m.Files = append(m.Files, FileMeta{First: i + 1, Last: i + 1})
	}

	got := m.spans([]int{0, 5, 6}, []FileMeta{{First: 11, Last: 11}})
	if want := []span{{0, 2}, {5, 8}, {10, math.MaxUint64}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	must.Equal(t, m.within(span{5, 8}).Files, m.Files[4:8])
}
