package topic

import (
	"slices"
	"strings"
	"testing"
)

// paths returns all combinations of up to three words, alone and below each root.
func paths(words []string, roots ...string) (all []string) {
	for _, root := range append(roots, "") {
		for _, a := range words {
			all = append(all, root+a)
			for _, b := range words {
				all = append(all, root+a+"/"+b)
				for _, c := range words {
					all = append(all, root+a+"/"+b+"/"+c)
				}
			}
		}
	}
	return all
}

// mixedTree returns topics in tree order, and filters. Ordinary names lie on both sides of the reserved ones.
func mixedTree() (names, filters []string) {
	names = slices.DeleteFunc(paths([]string{"A", "a", "_x"}, "_audit/"), func(name string) bool {
		return Reserved(name) && !Builtin(name)
	})
	names = append(names, Audit, Deletions)
	slices.SortFunc(names, Compare)
	filters = slices.DeleteFunc(paths([]string{"a", "_x", "*", "**"}, "_audit/"), func(f string) bool {
		return CheckFilters(f) != nil || f == "*/**"
	})
	return names, append(filters, Audit)
}

func TestAllWaysToMatchAgree(t *testing.T) {
	names, filters := mixedTree()
	table := NewTable()
	for _, name := range names {
		table.Intern([]byte(name))
	}
	table.Sort(t.Context())
	for _, filter := range filters {
		f, _ := ParseFilters(filter)
		s := NewSelection(table, f)
		found, _ := table.View().Find(f, 1<<20)
		for i, name := range names {
			id, want := uint32(i), naiveMatch(filter, name) && !(filter[0] == '*' && name[0] == '_')
			got := []bool{f.Match(name), Covers(filter, name), Overlap(filter, name), s.Match(id), slices.Contains(found, id)}
			p := table.Partition(id)
			if slices.Contains(got, !want) || want && !slices.Contains(s.Partitions(), p) || !want && s.PartitionCovered(p) {
				t.Fatalf("%s and %s: got %v, want %v, also for its partition", filter, name, got, want)
			}
			for _, reach := range []int{1, 10, len(names)} {
				first, last := names[max(i-reach, 0)], names[min(i+reach, len(names)-1)]
				if want && !f.Overlaps(first, last) || !want && f.CoversAll(first, last) {
					t.Fatalf("%s is wrong about %s, between %s and %s", filter, name, first, last)
				}
			}
		}
	}
	if all := EveryTopic(); !all.All() || !slices.Equal(all.Canonical(), Everything()) {
		t.Errorf("%q isn't everything", all.Canonical())
	}
}

func TestReservedNamesAreNotPublishable(t *testing.T) {
	for _, name := range strings.Fields("_ _a/b _audit _audit/a _deletions") {
		if CheckPublishable(name) == nil {
			t.Errorf("a client can publish to %s", name)
		}
	}
}

func TestReusedIDChangesItsKind(t *testing.T) {
	table := NewTable()
	id, _ := table.Intern([]byte(Audit))
	old := table.View()
	table.Forget([]uint32{id}, 1)
	if again, _ := table.InternAt([]byte("a"), 2); again != id || table.View().Reserved(id) || !old.Reserved(id) {
		t.Error("the id must be reserved in the old view, and only there")
	}
}
