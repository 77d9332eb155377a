package compactor

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chorale/internal/topic"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"
)

// TestGolden reads a tree of volumes, one topic and its bytes a line, and prints
// what an algorithm makes of it:
//
//	split algorithm=adaptive stores=4
func TestGolden(t *testing.T) {
	datadriven.Walk(t, "testdata/split", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			tree := NewTree(parseVolumes(t, d.Input))
			budget := 0
			d.MaybeScanArgs(t, "stores", &budget)
			var name string
			d.ScanArgs(t, "algorithm", &name)
			split := map[string]func() Split{
				"adaptive":  func() Split { return Adaptive(tree, budget) },
				"fixed3":    func() Split { return Fixed3(tree) },
				"partition": func() Split { return PerPartition(tree) },
				"topic":     func() Split { return PerTopic(tree) },
			}[name]()
			return show(tree, split)
		})
	})
}

func parseVolumes(t *testing.T, input string) []Volume {
	units := map[byte]float64{'K': 1e3, 'M': 1e6, 'G': 1e9}
	var volumes []Volume
	for line := range strings.Lines(input) {
		f := strings.Fields(line)
		factor := 1.0
		if u, ok := units[f[1][len(f[1])-1]]; ok {
			factor, f[1] = u, f[1][:len(f[1])-1]
		}
		n, err := strconv.ParseFloat(f[1], 64)
		if err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		volumes = append(volumes, Volume{Topic: f[0], Bytes: uint64(n * factor), Messages: 1})
	}
	return volumes
}

func show(t *Tree, s Split) string {
	var b strings.Builder
	for store, topics := range s.members() {
		fmt.Fprintf(&b, "store %d: %.4g MB\n", store+1, float64(s.Bytes(t)[store])/1e6)
		for _, topic := range topics {
			fmt.Fprintf(&b, "  %s\n", t.Topics[topic].Topic)
		}
	}
	topics, subtrees := ReadCosts(t, s)
	fmt.Fprintf(&b, "waste over topics: %.4g MB, most %.4g MB by %s\n",
		topics.SumWaste/1e6, topics.MaxWaste/1e6, orNobody(topics.MaxWasteOf))
	fmt.Fprintf(&b, "waste over subtrees: %.4g MB, most %.4g MB by %s\n",
		subtrees.SumWaste/1e6, subtrees.MaxWaste/1e6, orNobody(subtrees.MaxWasteOf))
	return b.String()
}

func orNobody(name string) string {
	if name == "" {
		return "nobody"
	}
	return name
}

func drawVolumes(t *rapid.T) []Volume {
	level := rapid.SampledFrom([]string{"a", "b", "c", "a-", "a0", "ü"})
	name := rapid.Custom(func(t *rapid.T) string {
		return strings.Join(rapid.SliceOfN(level, 1, 5).Draw(t, "levels"), "/")
	})
	names := rapid.SliceOfNDistinct(name, 1, 40, rapid.ID[string]).Draw(t, "names")
	volumes := make([]Volume, len(names))
	for i, n := range names {
		size := math.Exp(rapid.Float64Range(0, 20).Draw(t, "log bytes"))
		volumes[i] = Volume{Topic: n, Bytes: uint64(size), Messages: 1}
	}
	return volumes
}

// TestSplitProperties checks that stores are intervals within the budget, and that no cut divides a small subtree: one
// that has no more bytes than a store that several topics share.
func TestSplitProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		tree := NewTree(drawVolumes(t))
		budget := rapid.IntRange(1, len(tree.Topics)+2).Draw(t, "budget")
		s := Adaptive(tree, budget)
		if s.Stores < 1 || s.Stores > budget || !slices.IsSorted(s.StoreOf) {
			t.Fatalf("%d stores, budget %d: %v", s.Stores, budget, s.StoreOf)
		}
		var shared, total uint64
		for store, topics := range s.members() {
			if total += s.Bytes(tree)[store]; len(topics) > 1 {
				shared = max(shared, s.Bytes(tree)[store])
			} else if len(topics) == 0 {
				t.Fatalf("store %d is empty", store)
			}
		}
		if shared <= total/uint64(min(budget, len(tree.Topics))*precision) {
			return // the topics were joined because they are too quiet to matter
		}
		for i, v := range tree.Topics[1:] {
			root, bytes := topic.Ancestor(tree.Topics[i].Topic, v.Topic), uint64(0)
			for _, x := range tree.Topics {
				if root == "" || strings.HasPrefix(x.Topic+"/", root+"/") {
					bytes += x.Bytes
				}
			}
			if s.StoreOf[i] != s.StoreOf[i+1] && bytes <= shared {
				t.Fatalf("the cut at %s divides %q of %d bytes, but a store has %d", v.Topic, root, bytes, shared)
			}
		}
	})
}

// TestApart checks that no store has topics from both inside and outside a subtree that is to be kept apart.
func TestApart(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		topics := NewTree(drawVolumes(t)).Topics
		apart := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "a/**", "a/b/**", "a-/**", "b/c", "ü/**", "z/**"}), 0,
			4).Draw(t, "apart")
		budget := rapid.IntRange(1, 5).Draw(t, "budget")
		s := NewSplitter(budget, apart)
		for _, v := range topics {
			s.Add(v.Topic, v.Bytes)
		}
		cuts := s.Cuts()
		if len(cuts) >= budget+2*len(apart) {
			t.Fatalf("too many cuts: %q", cuts)
		}
		for _, filter := range apart {
			for i, v := range topics[1:] {
				if topic.Covers(filter, topics[i].Topic) != topic.Covers(filter, v.Topic) && !slices.Contains(cuts, v.Topic) {
					t.Fatalf("%s needs a cut at %s: %q", filter, v.Topic, cuts)
				}
			}
		}
	})
}

// TestManyTopics checks that a Splitter keeps few of its topics, and still finds even stores that end with subtrees.
func TestManyTopics(t *testing.T) {
	s := NewSplitter(16, nil)
	for i := range 160_000 {
		s.Add(fmt.Sprintf("p%02d/t%04d", i/5000, i%5000), 100)
	}
	var want []string
	for p := 2; p < 32; p += 2 {
		want = append(want, fmt.Sprintf("p%02d/t0000", p))
	}
	if got := s.Cuts(); !slices.Equal(got, want) || len(s.groups) > 10_000 {
		t.Errorf("%d groups give the cuts %q", len(s.groups), got)
	}
}

// TestLens compares ReadCosts with a brute-force calculation.
func TestLens(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		tree := NewTree(drawVolumes(t))
		s := Adaptive(tree, rapid.IntRange(1, len(tree.Topics)).Draw(t, "budget"))
		stores := s.Bytes(tree)
		wantTopics, wantSubtrees := 0.0, 0.0
		levels := map[string]bool{}
		for i, v := range tree.Topics {
			wantTopics += float64(stores[s.StoreOf[i]] - v.Bytes)
			for end, c := range v.Topic {
				if c == '/' {
					levels[v.Topic[:end]] = true
				}
			}
		}
		for level := range levels {
			touched := map[int32]bool{}
			for i, v := range tree.Topics {
				if v.Topic == level || strings.HasPrefix(v.Topic, level+"/") {
					wantSubtrees -= float64(v.Bytes)
					touched[s.StoreOf[i]] = true
				}
			}
			for store := range touched {
				wantSubtrees += float64(stores[store])
			}
		}
		topics, subtrees := ReadCosts(tree, s)
		if !near(topics.SumWaste, wantTopics) || !near(subtrees.SumWaste, wantSubtrees) {
			t.Fatalf("waste over topics %.0f, want %.0f; over subtrees %.0f, want %.0f",
				topics.SumWaste, wantTopics, subtrees.SumWaste, wantSubtrees)
		}
		if subtrees.Readers != len(levels) {
			t.Fatalf("%d subtrees, want %d", subtrees.Readers, len(levels))
		}
	})
}

func near(a, b float64) bool { return math.Abs(a-b) <= 1e-6*math.Max(math.Abs(a), math.Abs(b))+1 }

// BenchmarkAdaptive splits made-up trees as skewed as real ones.
func BenchmarkAdaptive(b *testing.B) {
	for _, topics := range []int{200_000, 1_000_000} {
		b.Run(fmt.Sprintf("topics=%d", topics), func(b *testing.B) {
			volumes := make([]Volume, topics)
			state := uint64(1)
			random := func() uint64 { state = state*6364136223846793005 + 1442695040888963407; return state >> 33 }
			for i := range volumes {
				name := fmt.Sprintf("p%d/q%d/r%d/t%d", random()%40, random()%40, random()%50, i)
				volumes[i] = Volume{Topic: name, Bytes: 32 + 1<<30/(1+random()%(1<<20)), Messages: 1}
			}
			for b.Loop() {
				t := NewTree(volumes)
				s := Adaptive(t, topics/100)
				b.ReportMetric(float64(s.Stores), "stores")
			}
		})
	}
}
