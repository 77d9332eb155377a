package scan

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/must"
	"chorale/segments/format"
)

func TestSortBlocks(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	parts := []*part{{number: 0}, {number: 1}, {number: 300}}
	for range 200 {
		blocks := make([]extent, rng.IntN(5*leastRadixSort))
		offsets := int64(1) << rng.IntN(40)
		for i := range blocks {
			blocks[i] = extent{Block: &format.Block{Off: rng.Int64N(offsets)}, part: parts[rng.IntN(len(parts))]}
		}
		compare := func(a, b extent) int {
			return cmp.Or(cmp.Compare(a.part.number, b.part.number), cmp.Compare(a.Off, b.Off))
		}

		sorted := slices.Clone(blocks)
		sortBlocks(sorted, inFileOrder)
		must.Equal(t, slices.IsSortedFunc(sorted, compare), true)
		must.Equal(t, slices.ContainsFunc(blocks, func(e extent) bool { return !slices.Contains(sorted, e) }), false)
	}
}
