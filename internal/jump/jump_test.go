package jump

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// TestList compares the arithmetic with a list of all seqs. Jumps can be at the start, at the end, and adjacent.
func TestList(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var l List
		var end uint64
		seqs, ends := []uint64{0}, []uint64{0}
		for _, skipped := range rapid.SliceOfN(rapid.SampledFrom([]uint64{0, 0, 1, 4}), 0, 12).Draw(t, "steps") {
			if skipped == 0 {
				seqs = append(seqs, end+1)
			} else {
				l = append(l, Jump{end, end + skipped})
			}
			end += max(skipped, 1)
			ends = append(ends, end)
		}
		upTo := func(seq uint64) int {
			i, _ := slices.BinarySearch(seqs, seq+1)
			return i - 1
		}
		for a := range end + 1 {
			if _, within := l.Around(a); within == slices.Contains(ends, a) {
				t.Fatalf("Around(%d) is %v", a, within)
			}
			for b := range end + 1 {
				if got := l.Count(a, b); int(got) != max(upTo(b)-upTo(a), 0) {
					t.Fatalf("Count(%d, %d) = %d", a, b, got)
				}
				if got := l.Back(a, b); got != seqs[max(upTo(a)-int(b), 0)] {
					t.Fatalf("Back(%d, %d) = %d", a, b, got)
				}
				if got, i := l.Forward(a, b), upTo(a)+int(b); i < len(seqs) && got != max(a, seqs[i]) {
					t.Fatalf("Forward(%d, %d) = %d", a, b, got)
				}
			}
		}
	})
}
