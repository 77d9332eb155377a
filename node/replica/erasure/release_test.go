package erasure

import (
	"maps"
	"slices"
	"testing"

	"chorale/internal/retention"
)

func TestSurplusIsTheOldestAndSparesErasures(t *testing.T) {
	s := survey{pending: map[uint64]bool{}}
	for i, tenant := range []uint64{1, 2, 2, 2, 2, 3, 3} {
		n := retention.Tombstone{Seq: uint64(i + 1), Tenant: tenant, Filter: "shop/orders/12345", Awaited: true}
		s.record = s.record.With(n, nil).With(n, nil) // the second one is for dead letters
		s.pending[n.Seq] = true
	}
	s.deletions = s.record.Awaited()
	each := s.record.AwaitedBytes() / len(s.deletions)

	s.deletions[1].Erasure = 9
	for limit, want := range map[int][]uint64{8: nil, 7: nil, 6: {1}, 4: {1, 3, 4}, 0: {1, 2, 3, 4, 5, 6, 7}} {
		if got := slices.Sorted(maps.Keys(s.surplus(limit * each))); !slices.Equal(got, want) {
			t.Errorf("with the limit %d: got %v, want %v", limit, got, want)
		}
	}
}
