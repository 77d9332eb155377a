package topic

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"
)

func mustParse(t rapid.TB, list ...string) *Filters {
	f, err := ParseFilters(list...)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// TestFindAgainstModel adds, sorts and forgets topics in any order, and compares searches with a check of each name.
func TestFindAgainstModel(t *testing.T) {
	words := []string{"a", "b", "c", "a b", "zz", "*", "*"}
	filter := rapid.Custom(func(t *rapid.T) string {
		return joinLevels(rapid.SliceOfN(rapid.SampledFrom(words), 1, 4).Draw(t, "levels")) +
			rapid.SampledFrom([]string{"", "/**"}).Draw(t, "end")
	})
	rapid.Check(t, func(t *rapid.T) {
		table := NewTable()
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		seq := uint64(0)
		t.Repeat(map[string]func(*rapid.T){
			"add": func(*rapid.T) {
				for range rng.IntN(500) {
					seq++
					table.InternAt([]byte(allNames[rng.IntN(1+rng.IntN(len(allNames)))]), seq)
				}
			},
			"sort":          func(t *rapid.T) { table.Sort(t.Context()) },
			"begin to sort": func(*rapid.T) { table.View().topics.closeTail() },
			"forget": func(*rapid.T) {
				var ids []uint32
				for id, share := uint32(0), rng.Float64(); id < table.Len(); id++ {
					if table.Name(id) != "" && rng.Float64() < share*share {
						ids = append(ids, id)
					}
				}
				table.Forget(ids, 1)
			},
			"": func(t *rapid.T) { checkFind(t, table.View(), rapid.SliceOfN(filter, 1, 3).Draw(t, "filters")) },
		})
	})
}

func checkFind(t *rapid.T, v *View, list []string) {
	checkSubtree(t, v, Root(list[0]))
	f := mustParse(t, list...)
	var topics, partitions []uint32
	for id := range v.Len() {
		if name := v.Name(id); name != "" && naiveAny(list, name) {
			topics = append(topics, id)
		}
		if name := v.partitions.name(id); name != "" && f.extent(name) != nothing {
			partitions = append(partitions, id)
		}
	}
	for _, limit := range []int{math.MaxInt, rapid.IntRange(0, 300).Draw(t, "limit")} {
		if got, ok := v.Find(f, limit); ok && !slices.Equal(got, topics) || !ok && limit == math.MaxInt {
			t.Fatalf("limit %d: got %v, %v; want %v", limit, got, ok, topics)
		}
	}
	if got := slices.Collect(v.Matching(f)); !slices.Equal(got, topics) {
		t.Fatalf("Matching: got %v, want %v", got, topics)
	}
	s := &Selection{view: v, filters: f}
	got, _ := v.partitions.find(f, partitionLevels, math.MaxInt, s.reachesPartition)
	if !slices.Equal(got, partitions) {
		t.Fatalf("partitions: got %v, want %v", got, partitions)
	}
}

func checkSubtree(t rapid.TB, v *View, root string) {
	var want []uint32
	for id := range v.Len() {
		if name := v.Name(id); name != "" && Within(name, root) {
			want = append(want, id)
		}
	}

	got, ok := v.Subtree(nil, root, len(want))
	slices.Sort(got)
	if !ok || !slices.Equal(got, want) || v.CountWithin(root) != len(want) {
		t.Fatalf("%q: got %d topics, %v, and the count %d; want %d", root, len(got), ok, v.CountWithin(root), len(want))
	}
	if _, ok := v.Subtree(nil, root, len(want)-1); ok {
		t.Fatalf("%q: Subtree ignored its limit", root)
	}
}

// TestForgetDuringSort gives ids to other topics in the middle of each kind of step.
func TestForgetDuringSort(t *testing.T) {
	table, rng, seq := shuffledTopics(50), rand.New(rand.NewPCG(1, 2)), uint64(1)
	reuse := func() {
		table.Forget([]uint32{rng.Uint32N(table.Len())}, seq)
		for range 1 + rng.IntN(100) {
			seq++
			table.InternAt(fmt.Appendf(nil, "app/%d/%d", rng.IntN(50), seq), seq)
		}
	}
	for range 50 {
		reuse()
		table.sort(t.Context(), func() {
			if rng.IntN(8) == 0 {
				reuse()
			}
		})
		checkSubtree(t, table.View(), "app")
		checkSubtree(t, table.View(), "app/7")
	}
}

// shuffledTopics returns a table in which each of the topics app/GROUP/orders/0 to 99 exists for each group.
func shuffledTopics(groups int) *Table {
	table := NewTable()
	for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(groups * 100) {
		table.Intern(fmt.Appendf(nil, "app/%d/orders/%d", i/100, i%100))
	}
	return table
}

// TestFindCostsTheSubtree uses the limit of Find to count its lookups among 100,000 topics.
func TestFindCostsTheSubtree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := shuffledTopics(1000)
		table.Intern([]byte("other/x"))
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		yields := 0
		go table.KeepSorted(ctx, func() { yields++ }, func() {})
		synctest.Wait()
		if yields < 500 {
			t.Errorf("sorting has yielded only %d times", yields)
		}
		for filter, want := range map[string]int{"none/**": 0, "app/77/**": 100, "*/77/*/5": 1, "app/7/orders/7": 1} {
			if ids, ok := table.View().Find(mustParse(t, filter), 500); !ok || len(ids) != want {
				t.Errorf("%s: found %d topics, %v; want %d", filter, len(ids), ok, want)
			}
		}
		for _, filter := range []string{"app/**", "app/*/none"} {
			if _, ok := table.View().Find(mustParse(t, filter), 500); ok {
				t.Errorf("%s: Find ignored its limit", filter)
			}
		}
		if !NewSelection(table, mustParse(t, "other/**")).CanListPartitions(0) {
			t.Error("a selection must check all partitions")
		}
		s := NewSelection(table, mustParse(t, "app/77/**"))
		for _, name := range []string{"app/77/orders/0", "app/77/new", "app/78/new"} {
			table.Intern([]byte(name))
			for id := range table.Len() {
				if s.Match(id) != s.filters.Match(table.Name(id)) {
					t.Fatalf("Match is wrong for %s", table.Name(id))
				}
			}
		}
		if s.checked > 1000 {
			t.Errorf("Match has checked %d names", s.checked)
		}
	})
}

// TestFindBesideWriter checks that a search misses no topic while topics are added, sorted and forgotten.
func TestFindBesideWriter(t *testing.T) {
	table, f := NewTable(), mustParse(t, "kept/**")
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			table.Sort(ctx)
		}
	})
	wg.Go(func() {
		for seen := 0; ctx.Err() == nil; {
			ids, _ := table.View().Find(f, math.MaxInt)
			if len(ids) < seen {
				t.Errorf("found %d topics after %d", len(ids), seen)
			}
			seen = len(ids)
		}
	})
	const n = 5000
	for i := range n {
		id, _ := table.Intern(fmt.Appendf(nil, "brief/%d", i))
		table.Intern(fmt.Appendf(nil, "kept/%d", i))
		if i%50 == 0 {
			table.Forget([]uint32{id}, 1)
		}
	}
	stop()
	wg.Wait()
	if ids, _ := table.View().Find(f, math.MaxInt); len(ids) != n {
		t.Errorf("found %d topics, want %d", len(ids), n)
	}
}

// BenchmarkOrder measures sorting, searching and forgetting among a million topics.
func BenchmarkOrder(b *testing.B) {
	table := shuffledTopics(10_000)
	b.Run("sort", func(b *testing.B) {
		o := &table.View().topics.order
		all := o.tail
		for b.Loop() {
			o.lists, o.tail = nil, all
			table.Sort(b.Context())
		}
	})
	table.Sort(b.Context())
	for name, filter := range map[string]string{"nothing": "none/**", "subtree": "app/77/**", "stars": "*/77/*/5"} {
		f := mustParse(b, filter)
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				table.View().FindFew(f)
			}
		})
	}
	b.Run("forget", func(b *testing.B) {
		for b.Loop() {
			new(order).fork(&table.View().topics, []uint32{5, 999_999})
		}
	})
}
