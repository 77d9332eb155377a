package topic

import (
	"slices"
	"testing"
)

// TestHalfAddedPartition checks that a selection doesn't lose a partition if it looks between the
// steps of dictionary.add.
func TestHalfAddedPartition(t *testing.T) {
	for _, filter := range []string{"a/b/c", "a/b/**", "*/b/c"} {
		f, err := ParseFilters(filter)
		if err != nil {
			t.Fatal(err)
		}
		table, name := NewTable(), Partition("a/b/c")
		s := NewSelection(table, f)
		d := &table.View().partitions
		d.copyPages(d, 1)
		(*d.pages.Load())[0].Store(newPage(0))
		d.page(0).put(0, name, 1, 0)
		d.bound.Store(1)
		s.Partitions()
		d.index.insert(name, 0, d)
		d.free.Store(1)
		if got := s.Partitions(); !slices.Equal(got, []uint32{0}) {
			t.Errorf("%s: partitions %v, want [0]", filter, got)
		}
	}
}
