package topic

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// TestForgetModel adds and forgets topics at random, and compares the table, its old views and selections with a slice.
func TestForgetModel(t *testing.T) {
	rng, table := rand.New(rand.NewPCG(1, 2)), NewTable()
	var model []Topic // by id; the name of a free id is ""
	seq := uint64(0)
	for range 30 {
		var selections []*Selection
		for _, filter := range []string{"a1/**", "a1/b1/**", "*/b2/*"} {
			f, _ := ParseFilters(filter)
			selections = append(selections, NewSelection(table, f))
		}
		for range 3 {
			for range rng.IntN(300) {
				seq++
				name := fmt.Sprintf("a%d/b%d/c%d", rng.IntN(3), rng.IntN(1+rng.IntN(400)), rng.IntN(8))
				want := slices.IndexFunc(model, func(t Topic) bool { return t.Name == name })
				isNew := want < 0
				if isNew {
					if want = slices.IndexFunc(model, func(t Topic) bool { return t.Name == "" }); want < 0 {
						want, model = len(model), append(model, Topic{})
					}
					model[want] = Topic{uint32(want), name, seq}
				}
				if id, fresh := table.InternAt([]byte(name), seq); int(id) != want || fresh != isNew {
					t.Fatalf("%s has id %d, fresh %v; want %d, %v", name, id, fresh, want, isNew)
				}
			}
			checkTopics(t, table, model)
			for _, s := range selections {
				checkMatches(t, s, model)
			}
		}
		old := table.View()
		before := slices.Clone(model)
		share := 1.2 * rng.Float64()
		var ids []uint32
		for id, one := range model {
			if one.Name != "" && rng.Float64() < share {
				ids, model[id] = append(ids, one.ID), Topic{}
			}
		}
		var added []Topic // as from a snapshot, which can leave lower ids free
		for id := range model {
			if model[id].Name == "" && rng.IntN(8) == 0 {
				model[id] = Topic{uint32(id), fmt.Sprintf("a1/b%d/restored", int(seq)*10_000+id), seq + 1}
				added = append(added, model[id])
			}
		}
		if err := table.Restore(ids, slices.Values(added), seq); err != nil {
			t.Fatal(err)
		}
		checkTopics(t, table, model)
		if old.End() != seq || table.View().End() != math.MaxUint64 {
			t.Fatalf("the views end at %d and %d, want %d and never", old.End(), table.View().End(), seq)
		}
		for _, one := range before {
			if one.Name != "" && (old.Name(one.ID) != one.Name || old.First(one.ID) != one.First) {
				t.Fatalf("the old view has lost %v", one)
			}
		}
	}
}

func checkTopics(t *testing.T, table *Table, model []Topic) {
	t.Helper()
	count, partitions := 0, map[string]bool{}
	for i, want := range model {
		id := uint32(i)
		if want.Name == "" {
			if table.Name(id) != "" || table.View().First(id) != Never {
				t.Fatalf("the free id %d belongs to %s", id, table.Name(id))
			}
			continue
		}
		count, partitions[Partition(want.Name)] = count+1, true
		found, _ := table.Lookup(want.Name)
		got := Topic{found, table.Name(id), table.View().First(id)}
		if p := table.PartitionName(table.Partition(id)); got != want || p != Partition(want.Name) {
			t.Fatalf("got %v in partition %s, want %v", got, p, want)
		}
	}
	if int(table.Count()) != count || int(table.Partitions()) != len(partitions) {
		t.Fatalf("%d topics in %d partitions, want %d in %d", table.Count(), table.Partitions(), count, len(partitions))
	}
}

func checkMatches(t *testing.T, s *Selection, model []Topic) {
	t.Helper()
	var topics []uint32
	partitions := map[uint32]bool{}
	for id, one := range model {
		want := one.Name != "" && s.filters.Match(one.Name)
		if s.Match(uint32(id)) != want {
			t.Fatalf("%v: Match(%v) is %v", s.filters.Canonical(), one, !want)
		}
		if want {
			topics, partitions[s.view.Partition(one.ID)] = append(topics, one.ID), true
		}
	}
	got := slices.Collect(s.view.Matching(s.filters))
	if want := slices.Sorted(maps.Keys(partitions)); !slices.Equal(got, topics) || !slices.Equal(s.Partitions(), want) {
		t.Fatalf("%v: topics %v in %v, want %v in %v", s.filters.Canonical(), got, s.Partitions(), topics, want)
	}
}

func TestRestoreRefusesDuplicates(t *testing.T) {
	for _, name := range []string{"old", "new"} {
		table := NewTable()
		table.Intern([]byte("old"))
		if err := table.Restore(nil, slices.Values([]Topic{{1, "new", 2}, {2, name, 3}}), 1); err == nil {
			t.Errorf("%s was added twice", name)
		}
	}
}

// TestForgetFreesMemory checks that forgotten topics and their partitions leave almost nothing behind.
func TestForgetFreesMemory(t *testing.T) {
	const topics = 50_000
	table := NewTable()
	before := heapBytes()
	var ids []uint32
	for i := range topics {
		if id, _ := table.Intern(fmt.Appendf(nil, "request/%032d", i)); i%10_000 != 0 {
			ids = append(ids, id)
		}
	}
	table.Forget(ids, 1)
	table.Sort(t.Context())
	if each := float64(int64(heapBytes()-before)) / topics; each > 3 {
		t.Errorf("%.1f bytes are left per forgotten topic", each)
	}
	runtime.KeepAlive(table)
}

// TestIntersect compares Intersect with Match, for all short filters and names.
func TestIntersect(t *testing.T) {
	names, filters := []string{"a", "b"}, []string{"a", "b", "*", "**"}
	for i := 0; strings.Count(names[i], "/") < 3; i++ {
		names = append(names, "a/"+names[i], "b/"+names[i])
	}
	for i := range 4 + 12 {
		filters = append(filters, "a/"+filters[i], "b/"+filters[i], "*/"+filters[i])
	}
	parse := func(filter string) func(string) bool {
		f, err := ParseFilters(filter)
		return func(name string) bool { return err == nil && f.Match(name) }
	}
	for _, f := range filters {
		for _, g := range filters {
			inF := parse(f)
			inG := parse(g)
			inBoth := parse(Intersect(f, g))
			for _, name := range names {
				if inBoth(name) != (inF(name) && inG(name)) {
					t.Fatalf("Intersect(%s, %s) = %q, which is wrong for %s", f, g, Intersect(f, g), name)
				}
			}
		}
	}
}
