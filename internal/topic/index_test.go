package topic

import (
	"fmt"
	"math"
	"testing"
)

// TestSlotsOfAnyWidth stores the highest ids that fit beside a tag of ones, which is closest to a vacated slot.
func TestSlotsOfAnyWidth(t *testing.T) {
	for _, bound := range []uint32{1, 2, 255, 256, 1 << 24, 1<<31 - 1, 1 << 31, MaxTopics} {
		s := newSlots(8, bound)
		highest := s.idMask() - 2
		if !s.fits(bound-1) || !s.fits(highest) || s.fits(highest+1) {
			t.Errorf("bound %d: the ids have %d bits", bound, s.idBits)
		}

		const hash = math.MaxUint64 // its home is the last slot, so the search wraps around
		ids := []uint32{0, highest}
		for _, id := range ids {
			s.put(hash, id)
		}
		for _, id := range ids {
			if _, got := s.search(hash, func(other uint32) bool { return other == id }); got != id {
				t.Errorf("bound %d: found %d instead of %d", bound, got, id)
			}
		}
	}
}

// TestLookupAllWhileTheTableGrows covers shards whose slots are too narrow for a new id, and equal tags.
func TestLookupAllWhileTheTableGrows(t *testing.T) {
	names := make([][]byte, 200_000)
	for i := range names {
		names[i] = fmt.Appendf(nil, "a/b/%d", i)
	}

	table, ids := NewTable(), make([]uint32, len(names))
	for count := 0; 3*count < len(names); {
		for end := 3*count + 1; count < end; count++ {
			table.Intern(names[count])
		}

		table.View().LookupAll(names, ids)
		for i, got := range ids {
			want := uint32(i)
			if i >= count {
				want = Unknown
			}
			if got != want {
				t.Fatalf("with %d topics, %s has the id %d, want %d", count, names[i], got, want)
			}
		}
	}
}

// TestLookupAllPassesOverTheSameTag puts another topic with the same hash before the right one.
func TestLookupAllPassesOverTheSameTag(t *testing.T) {
	table := NewTable()
	table.Intern([]byte("other"))
	d := &table.View().topics
	d.index.insert("wanted", 0, d)

	names, ids := [][]byte{[]byte("wanted")}, make([]uint32, 1)
	table.View().LookupAll(names, ids)
	if ids[0] != Unknown {
		t.Errorf("a missing topic has the id %d", ids[0])
	}

	want, _ := table.Intern(names[0])
	table.View().LookupAll(names, ids)
	if ids[0] != want || want != 1 {
		t.Errorf("got the id %d, want %d", ids[0], want)
	}
}
