package retention

import (
	"fmt"
	"testing"
)

func TestTombstoneIndex(t *testing.T) {
	filters := []string{"**", "*/*", "a/**", "a/b", "*/b", "_deletions/a/b", "_deletions/**", "_audit/a/*"}
	for i := range 100 {
		filters = append(filters, fmt.Sprintf("a/*/%d/b", i))
	}
	var list []*Tombstone
	for i, f := range filters {
		list = append(list, &Tombstone{Seq: uint64(i + 1), Filter: f}, &Tombstone{Seq: uint64(i + 1), Filter: mask(f)})
	}
	x := IndexTombstones(list)
	for _, name := range []string{"a", "c", "a/b", "c/b", "a/c/7/b", "_deletions/a/b", "_deletions/c", "_audit/a/b"} {
		for _, n := range list {
			is := func(other *Tombstone) bool { return other == n }
			if x.Any(name, n.Seq-1, is) != n.Overlaps(name) || x.Any(name, n.Seq, is) {
				t.Errorf("wrong answer for %s and %q", name, n.Filter)
			}
		}
	}
	for key, tombstones := range x {
		if len(tombstones) > 5 {
			t.Errorf("%d tombstones share the level %q", len(tombstones), key)
		}
	}
}
