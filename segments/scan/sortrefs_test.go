package scan

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestSortRefs(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for n := range 300 {
		var refs []uint64
		for _, i := range rng.Perm(n) {
			refs = append(refs, uint64(i)<<(32+n%24)|uint64(rng.Uint32()))
		}

		want := slices.Sorted(slices.Values(refs))
		sortRefs(refs)
		if !slices.Equal(refs, want) {
			t.Fatalf("%d refs: got %x, want %x", n, refs, want)
		}
	}
}
