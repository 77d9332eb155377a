package layout

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/human"
)

func compare(t *testing.T, h History) Comparison {
	t.Helper()
	if h.Explain == nil {
		h.Explain = func(context.Context, string) (Cost, error) { return Cost{Wanted: 1, Wasted: 1}, nil }
	}

	c, err := Compare(t.Context(), h)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// write gives a builder messages with these volumes.
func write(t *testing.T, volumes []Volume) *Builder {
	t.Helper()
	b, err := NewBuilder(disk.OS(t.TempDir()), 4<<20, func(f func()) { go f() })
	if err != nil {
		t.Fatal(err)
	}
	for name, draft := range Generate(volumes) {
		b.Append(name, draft, 0)
		if err := b.EndBatch(); err != nil {
			t.Fatal(err)
		}
	}
	return b
}

// build writes real files with these volumes.
func build(t *testing.T, volumes []Volume, stores int) History {
	t.Helper()
	var h History
	if err := write(t, volumes).Fill(t.Context(), &h, compactor.Settings{StoreBytes: 1, MaxStores: stores}); err != nil {
		t.Fatal(err)
	}
	return h
}

func TestThreeLevelCuts(t *testing.T) {
	var volumes []Volume
	for _, name := range []string{"a", "a/b", "a/b/c", "a/b/c/d", "a/b/c/e/f", "a/b/cc", "b/b/cc"} {
		volumes = append(volumes, Volume{name, 1})
	}

	want := []string{"a/b", "a/b/c", "a/b/cc", "b/b/cc"}
	if got := ThreeLevelCuts(volumes); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFourMeasures(t *testing.T) {
	c := compare(t, History{
		Volumes: []Volume{{"b/b/b/x", 1}, {"b/b/b/y", 50}, {"a/a/a/x", 1000}, {"a/a/a/y", 100}},
		Cuts:    []string{"a/a/a/y"},
	})

	for i, want := range [][4]Cost{
		{{"a/a/a/y", 100, 1000}, {"", 1151, 1151}, {"a/a/a/y", 100, 1000}, {"b/b/b/x", 1, 50}},
		{{"a/a/a/y", 100, 51}, {"", 1151, 302}, {"b/b/b/x", 1, 150}, {"b/b/b/x", 1, 150}},
	} {
		w := c.Waste[i]
		if got := [4]Cost{w.Example, w.Sum, w.MostWaste, w.WorstRatio}; got != want {
			t.Errorf("%s: got %v, want %v", w.Split, got, want)
		}
	}
}

// TestEqualStoresComeFirst gives the history fewer stores than three levels make, as many, and more.
func TestEqualStoresComeFirst(t *testing.T) {
	volumes := []Volume{{"a/a/a/x", 100}, {"a/a/a/y", 100}, {"b/b/b/x", 100}, {"b/b/b/y", 100}}
	for _, test := range []struct {
		cuts []string
		want []int // the stores of each result; the last one is for blocks
	}{
		{nil, []int{2, 2, 1, 1}},
		{[]string{"a/a/a/y"}, []int{2, 2, 2}},
		{[]string{"a/a/a/y", "b/b/b/x"}, []int{2, 2, 3, 3}},
	} {
		c := compare(t, History{Volumes: volumes, Cuts: test.cuts})

		var got []int
		for _, w := range c.Waste {
			got = append(got, w.Stores)
		}
		if drawn := c.Root.EqualAdaptive.Last; !slices.Equal(got, test.want) || drawn != 2 {
			t.Errorf("cuts %q: got %v stores and a tree with %d, want %v and 2", test.cuts, got, drawn, test.want)
		}
	}
}

// TestArticle writes a hundredth of the article's tree.
func TestArticle(t *testing.T) {
	volumes := slices.Clone(ArticleTree)
	for i := range volumes {
		volumes[i].Bytes /= 100
	}
	h := build(t, volumes, ArticleStores)
	if !slices.Equal(h.Volumes, volumes) {
		t.Fatalf("the files have %v, want %v", h.Volumes, volumes)
	}

	h.Example = ArticleExample
	var got []string
	for _, w := range compare(t, h).Waste {
		got = append(got, fmt.Sprint(w.Stores, ": ", human.DecimalSize(w.Example.Wasted)))
	}
	if want := []string{"4: 27.5 MB", "4: 29 kB", "4: 0 B", "1: 0 B"}; !slices.Equal(got, want) {
		t.Errorf("got the stores and waste %q, want %q", got, want)
	}
}

// TestSharedBlock has two quiet topics, which share a block unless a cut separates them.
func TestSharedBlock(t *testing.T) {
	c := compare(t, build(t, []Volume{{"a", 1000}, {"b", 2000}}, 2))

	if got, want := c.Waste[2].Sum, (Cost{Wanted: 3000}); got != want {
		t.Errorf("in two stores: got %v, want %v", got, want)
	}
	if got, want := c.Waste[3].MostWaste, (Cost{"a", 1000, 2000}); got != want {
		t.Errorf("in one store: got %v, want %v", got, want)
	}
}

// TestLargeTree requires a bounded number of cells and readers. The cells must still show each topic in its store.
func TestLargeTree(t *testing.T) {
	volumes := []Volume{{"bank", 100_000}}
	for i := range 20_000 {
		volumes = append(volumes, Volume{fmt.Sprintf("bank/accounts/%05d", i), 10})
	}
	c := compare(t, History{Volumes: volumes, Cuts: []string{"bank/accounts/00007"}, MaxReaders: 100})

	cells := 0
	var topicsByStore [2]int
	var visit func(Cell)
	visit = func(cell Cell) {
		cells++
		if cell.Children == nil {
			topicsByStore[cell.Adaptive.First-1] += cell.Topics
		}
		for _, child := range cell.Children {
			visit(child)
		}
	}
	visit(c.Root)

	if cells > detail || topicsByStore != [2]int{8, 19_993} {
		t.Errorf("got %d cells, with %v topics in the stores", cells, topicsByStore)
	}
	if equal := c.Waste[1]; equal.Stores != len(volumes) || equal.Sum.Wasted != 0 {
		t.Errorf("with as many stores as three levels: got %+v, want a store for each topic", equal)
	}
	if calls := c.Waste[3].Sum.Wasted; c.Readers != 100 || calls != 100 {
		t.Errorf("got %d readers and %d calls of Explain, want 100", c.Readers, calls)
	}
}

func TestFillWithoutMessages(t *testing.T) {
	if h := build(t, nil, 2); len(h.Volumes) > 0 || len(h.Cuts) > 0 {
		t.Errorf("got the volumes %v and the cuts %v, want none", h.Volumes, h.Cuts)
	}
}
