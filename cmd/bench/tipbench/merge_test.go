package tipbench

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func noProgress(int64, int64) {}

// TestMergers compares both ways to merge with sorting.
func TestMergers(t *testing.T) {
	rnd, radix := rand.New(rand.NewPCG(1, 2)), new(radixMerger)
	for range 60 {
		o := MergeOptions{Messages: 1 + rnd.IntN(5000), Density: 0.01 + 0.99*rnd.Float64(), Seed: rnd.Uint64()}
		sources, end := o.sources(1 + rnd.IntN(70))
		var want []uint32
		for _, s := range sources {
			for _, e := range s {
				want = append(want, uint32(e))
			}
		}
		slices.Sort(want)
		for name, merge := range map[string]merger{standardHeap: mergeByHeap, radixSort: radix.merge} {
			if got := merge(nil, sources, end); !slices.Equal(got, want) {
				t.Fatalf("%s: %d sources: %d positions of %d, or another order", name, len(sources), len(got), len(want))
			}
		}
	}
}

func TestRunMerge(t *testing.T) {
	o := MergeOptions{Sources: []int{1, 64}, Messages: 20_000, Density: 0.1, Rounds: 1, Progress: noProgress}
	r, err := RunMerge(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if len(r.Merges) != 4 || r.Merges[0].Name != "container_heap" || r.Merges[0].Nanos <= 0 {
		t.Fatalf("unexpected results: %+v", r)
	}
	for _, m := range r.Merges {
		if m.Name == r.Chosen && m.Allocs > 0.001 {
			t.Errorf("%s allocates %g times per message", m.Name, m.Allocs)
		}
	}
	var table strings.Builder
	if err := r.WriteTable(&table); err != nil || len(strings.Split(table.String(), "\n")) != 6 {
		t.Errorf("%v\n%s", err, table.String())
	}
	for _, change := range []func(*MergeOptions){
		func(o *MergeOptions) { o.Sources = []int{0} }, func(o *MergeOptions) { o.Density = 2 },
		func(o *MergeOptions) { o.Messages = 1 << 30 }, func(o *MergeOptions) { o.Rounds = -1 },
	} {
		bad := o
		change(&bad)
		if _, err := RunMerge(t.Context(), bad); err == nil {
			t.Errorf("%+v is accepted", bad)
		}
	}
}
