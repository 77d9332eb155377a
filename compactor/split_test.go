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

// volume is the size of a topic. Lists of volumes are in tree order.
type volume struct {
	Topic string
	Bytes uint64
}

func inTreeOrder(volumes []volume) []volume {
	slices.SortFunc(volumes, func(a, b volume) int { return topic.Compare(a.Topic, b.Topic) })
	return volumes
}

func bytesOf(volumes []volume) (bytes uint64) {
	for _, v := range volumes {
		bytes += v.Bytes
	}
	return bytes
}

// split returns the topics of each store. It panics unless the cuts are topics, in tree order.
func split(volumes []volume, budget int) (stores [][]volume) {
	s := NewSplitter(min(budget, len(volumes)), nil)
	for _, v := range volumes {
		s.Add(v.Topic, v.Bytes)
	}
	for _, cut := range s.Cuts() {
		i := slices.IndexFunc(volumes, func(v volume) bool { return v.Topic == cut })
		stores, volumes = append(stores, volumes[:i]), volumes[i:]
	}
	return append(stores, volumes)
}

// TestGolden reads a tree of volumes, one topic and its bytes a line, and prints
// what a Splitter makes of it:
//
//	split stores=4
func TestGolden(t *testing.T) {
	datadriven.Walk(t, "testdata/split", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var budget int
			d.ScanArgs(t, "stores", &budget)
			return show(split(parseVolumes(t, d.Input), budget))
		})
	})
}

func parseVolumes(t *testing.T, input string) []volume {
	units := map[byte]float64{'K': 1e3, 'M': 1e6, 'G': 1e9}
	var volumes []volume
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
		volumes = append(volumes, volume{Topic: f[0], Bytes: uint64(n * factor)})
	}
	return inTreeOrder(volumes)
}

func show(stores [][]volume) string {
	var b strings.Builder
	for i, store := range stores {
		fmt.Fprintf(&b, "store %d: %.4g MB\n", i+1, float64(bytesOf(store))/1e6)
		for _, v := range store {
			fmt.Fprintf(&b, "  %s\n", v.Topic)
		}
	}
	return b.String()
}

func drawVolumes(t *rapid.T) []volume {
	level := rapid.SampledFrom([]string{"a", "b", "c", "a-", "a0", "ü"})
	name := rapid.Custom(func(t *rapid.T) string {
		return strings.Join(rapid.SliceOfN(level, 1, 5).Draw(t, "levels"), "/")
	})
	names := rapid.SliceOfNDistinct(name, 1, 40, rapid.ID[string]).Draw(t, "names")
	volumes := make([]volume, len(names))
	for i, n := range names {
		size := math.Exp(rapid.Float64Range(0, 20).Draw(t, "log bytes"))
		volumes[i] = volume{Topic: n, Bytes: uint64(size)}
	}
	return inTreeOrder(volumes)
}

// TestSplitProperties checks that stores are intervals within the budget, and that no cut divides a small subtree: one
// that has no more bytes than a store that several topics share.
func TestSplitProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		topics := drawVolumes(t)
		budget := rapid.IntRange(1, len(topics)+2).Draw(t, "budget")
		stores := split(topics, budget)
		if len(stores) > budget {
			t.Fatalf("%d stores, budget %d: %v", len(stores), budget, stores)
		}
		var shared uint64
		for i, store := range stores {
			if len(store) > 1 {
				shared = max(shared, bytesOf(store))
			} else if len(store) == 0 {
				t.Fatalf("store %d is empty", i)
			}
		}
		if shared <= bytesOf(topics)/uint64(min(budget, len(topics))*precision) {
			return // the topics were joined because they are too quiet to matter
		}
		for i, store := range stores[1:] {
			before, v := stores[i][len(stores[i])-1], store[0]
			root, bytes := topic.Ancestor(before.Topic, v.Topic), uint64(0)
			for _, x := range topics {
				if root == "" || strings.HasPrefix(x.Topic+"/", root+"/") {
					bytes += x.Bytes
				}
			}
			if bytes <= shared {
				t.Fatalf("the cut at %s divides %q of %d bytes, but a store has %d", v.Topic, root, bytes, shared)
			}
		}
	})
}

// TestApart checks that no store has topics from both inside and outside a subtree that is to be kept apart.
func TestApart(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		topics := drawVolumes(t)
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

// BenchmarkAdaptive splits made-up trees as skewed as real ones.
func BenchmarkAdaptive(b *testing.B) {
	for _, topics := range []int{200_000, 1_000_000} {
		b.Run(fmt.Sprintf("topics=%d", topics), func(b *testing.B) {
			volumes := make([]volume, topics)
			state := uint64(1)
			random := func() uint64 { state = state*6364136223846793005 + 1442695040888963407; return state >> 33 }
			for i := range volumes {
				name := fmt.Sprintf("p%d/q%d/r%d/t%d", random()%40, random()%40, random()%50, i)
				volumes[i] = volume{Topic: name, Bytes: 32 + 1<<30/(1+random()%(1<<20))}
			}
			inTreeOrder(volumes)
			for b.Loop() {
				b.ReportMetric(float64(len(split(volumes, topics/100))), "stores")
			}
		})
	}
}
