package erasure

import (
	"maps"
	"slices"
	"testing"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/holds"
)

func TestSurplusSparesOtherTeamsAndErasures(t *testing.T) {
	holder := &holds.Holder{}
	var s holds.Survey
	for i, team := range []uint64{1, 2, 2, 2, 2, 3, 3} {
		n := &retention.Notice{Seq: uint64(i + 1), Team: team}
		s.Deletions = append(s.Deletions, holds.Deletion{Notice: n, Awaits: []*holds.Holder{holder}})
	}
	s.Deletions[1].Erasure = 9
	for limits, want := range map[[2]int][]uint64{{4, 7}: nil, {3, 7}: {3}, {4, 5}: {3, 4}, {4, 3}: {3, 4, 5, 6}} {
		if got := slices.Sorted(maps.Keys(surplus(s.Deletions, limits[0], limits[1]))); !slices.Equal(got, want) {
			t.Errorf("with the limits %v: got %v, want %v", limits, got, want)
		}
	}
	s.Deletions[4].Filter = topic.Retained("cleared")
	if got := surplus(s.Deletions, 3, 7); !got[5] {
		t.Errorf("a cleared retained message has displaced the deletions %v", got)
	}
	if n := notesOf(&s, map[uint64]bool{2: true, 3: true})[holder]; n.lapsed != 3 || !slices.Equal(n.missed, []uint64{9}) {
		t.Errorf("the hold doesn't record what it has missed: %+v", n)
	}
}
