package topic

import (
	"hash/maphash"
	"slices"
	"testing"
)

// TestHalfAddedPartition checks that a selection doesn't lose a partition if it looks between the two steps of internPartition.
func TestHalfAddedPartition(t *testing.T) {
	for _, filter := range []string{"a/b/c", "a/b/**", "*/b/c"} {
		f, err := ParseFilters(filter)
		if err != nil {
			t.Fatal(err)
		}
		table, name := NewTable(), Partition("a/b/c")
		s := NewSelection(table, f)
		table.partitions.append(name)
		s.Partitions()
		table.byPart.insert(maphash.String(table.seed, name), 0, nil)
		if got := s.Partitions(); !slices.Equal(got, []uint32{0}) {
			t.Errorf("%s: partitions %v, want [0]", filter, got)
		}
	}
}
