package idmap

import (
	"maps"
	"testing"
)

func TestAgainstGoMap(t *testing.T) {
	for _, stride := range []uint32{1, 50, 1 << 16} {
		var m Map[uint32]
		var s Set
		want := map[uint32]uint32{}
		for i := range uint32(3000) {
			for _, id := range []uint32{i * stride, i * stride / 2, 8_000_000 + i} {
				_, had := want[id]
				if (m.Get(id) != nil) != had || s.Has(id) != had || s.Add(id) == had {
					t.Fatalf("stride %d: the presence of ID %d isn't %v", stride, id, had)
				}
				*m.Put(id), want[id] = i, i
			}
		}

		if !maps.Equal(maps.Collect(m.All()), want) || m.Len() != len(want) || s.Len() != len(want) {
			t.Errorf("stride %d: wrong entries", stride)
		}
	}
}

func TestCacheGrowsOnlyIfIDsReturn(t *testing.T) {
	for _, c := range []struct{ ids, laps, peak, mostMisses int }{
		{ids: 5000, laps: 1, peak: 10, mostMisses: 5000},
		{ids: 500, laps: 20, peak: 500, mostMisses: 1100},
		{ids: 5000, laps: 3, peak: 1000, mostMisses: 15_000},
	} {
		var cache Cache[bool]
		peak, misses := 0, 0
		for i := range c.ids * c.laps {
			if id := uint32(i % c.ids); cache.Get(id) == nil {
				cache.Add(id, true, Limits{Soft: 10, Hard: 1000})
				misses++
			}
			peak = max(peak, cache.Len())
		}

		if peak != c.peak || misses > c.mostMisses {
			t.Errorf("%+v: got a peak of %d entries, and %d misses", c, peak, misses)
		}
	}
}
