package tipbench

import (
	"container/heap"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"text/tabwriter"

	"chorale/tip/radix"
)

// MergeOptions describe a comparison of ways to merge partition indexes.
type MergeOptions struct {
	// Sources lists how many indexes to merge. Each value is measured separately.
	Sources []int
	// Messages is the number of entries in all indexes together.
	Messages int
	// Density is the fraction of the tip's messages that the merged indexes cover.
	Density float64
	Rounds  int
	Seed    uint64
	// Progress is called with the number of finished and total steps.
	Progress func(done, total int64)
}

// recordUnits is the size of a record with a 128-byte payload. Like positions in the tip, this size is
// counted in units of 8 bytes.
const recordUnits = 22

func (o MergeOptions) validate() error {
	for _, k := range o.Sources {
		if k < 1 || k > o.Messages {
			return fmt.Errorf("%d sources: must be between 1 and the number of messages (%d)", k, o.Messages)
		}
	}
	if !(o.Density >= 0.0001 && o.Density <= 1) || o.Rounds < 1 {
		return errors.New("density must be 0.0001 to 1, rounds at least 1")
	}
	if float64(o.Messages)/o.Density*recordUnits > math.MaxUint32/2 {
		return fmt.Errorf("%d messages at density %g don't fit into a tip: use fewer messages or a higher density",
			o.Messages, o.Density)
	}
	return nil
}

// sources spreads the messages randomly over k indexes. It returns the entries of each index and
// the tip's end position.
func (o MergeOptions) sources(k int) (sources [][]uint64, end uint32) {
	rnd := rand.New(rand.NewPCG(o.Seed, uint64(k)))
	sources = make([][]uint64, k)
	gap := int(recordUnits / o.Density)
	for range o.Messages {
		i := rnd.IntN(k)
		sources[i] = append(sources[i], uint64(i)<<32|uint64(end))
		end += uint32(recordUnits + rnd.IntN(2*(gap-recordUnits)+1))
	}
	return sources, end
}

// MergeReport is the result of a comparison. Programs read its JSON form.
type MergeReport struct {
	Chosen   string        `json:"chosen"` // the algorithm that the tip uses
	Messages int           `json:"messages"`
	Density  float64       `json:"density"`
	Rounds   int           `json:"rounds"`
	Merges   []MergeResult `json:"merges"`
}

// MergeResult is the cost per message of one merge algorithm.
type MergeResult struct {
	Name    string  `json:"name"`
	Sources int     `json:"sources"`
	Nanos   float64 `json:"ns_per_message"` // CPU time
	Allocs  float64 `json:"allocs_per_message"`
}

// A merger is a function that merges the sources. It appends the position of each entry to dst, in ascending order.
// As in the tip, the position is the lower 32 bits of an entry. Each source is sorted by position, and all positions
// are less than the last argument.
type merger func(dst []uint32, sources [][]uint64, end uint32) []uint32

// Names of the merge algorithms.
const (
	standardHeap = "container_heap"
	radixSort    = "radix"
)

// RunMerge compares the merge algorithms.
func RunMerge(ctx context.Context, o MergeOptions) (*MergeReport, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}

	r := &MergeReport{Chosen: radixSort, Messages: o.Messages, Density: o.Density, Rounds: o.Rounds}
	for i, k := range o.Sources {
		o.Progress(int64(i), int64(len(o.Sources)))
		sources, end := o.sources(k)
		for _, m := range []struct {
			name  string
			merge merger
		}{{standardHeap, mergeByHeap}, {radixSort, new(radixMerger).merge}} {
			if err := ctx.Err(); err != nil {
				return nil, err
			}

			into := m.merge(nil, sources, end) // the first call allocates
			var rounds []cost
			for range o.Rounds {
				rounds = append(rounds, costOf(1, func(int) int {
					into = m.merge(into[:0], sources, end)
					return len(into)
				}))
			}
			r.Merges = append(r.Merges,
				MergeResult{m.name, k, median(rounds, cost.cpuPerMessage), median(rounds, cost.allocsPerMessage)})
		}
	}
	return r, nil
}

func (r *MergeReport) WriteTable(w io.Writer) error {
	fmt.Fprintf(w, "CPU nanoseconds per message, %d messages, %g of the tip wanted, medians of %d rounds\n\n",
		r.Messages, r.Density, r.Rounds)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "indexes\t%s\t%s\tratio\t\n", standardHeap, radixSort)
	for i := 0; i < len(r.Merges); i += 2 {
		heap, radix := r.Merges[i], r.Merges[i+1]
		fmt.Fprintf(t, "%d\t%.1f\t%.1f\t%.1f\t\n", heap.Sources, heap.Nanos, radix.Nanos, heap.Nanos/radix.Nanos)
	}
	return t.Flush()
}

// sourceHeap holds the entries of each source that aren't merged yet.
type sourceHeap [][]uint64

func (h sourceHeap) Len() int           { return len(h) }
func (h sourceHeap) Less(i, j int) bool { return uint32(h[i][0]) < uint32(h[j][0]) }
func (h sourceHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *sourceHeap) Push(x any)        { *h = append(*h, x.([]uint64)) }
func (h *sourceHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// mergeByHeap uses the standard library's heap.
func mergeByHeap(into []uint32, sources [][]uint64, _ uint32) []uint32 {
	h := make(sourceHeap, 0, len(sources))
	for _, s := range sources {
		if len(s) > 0 {
			h = append(h, s)
		}
	}
	heap.Init(&h)

	for len(h) > 0 {
		least := &h[0]
		into = append(into, uint32((*least)[0]))
		*least = (*least)[1:]
		if len(*least) > 0 {
			heap.Fix(&h, 0)
		} else {
			heap.Pop(&h)
		}
	}
	return into
}

// radixMerger merges as the tip does: it collects and sorts one window of positions at a time. It reuses its buffers.
type radixMerger struct {
	next   []int // next entry of each source
	sorter radix.Sorter
}

func (m *radixMerger) merge(into []uint32, sources [][]uint64, end uint32) []uint32 {
	m.next = append(m.next[:0], make([]int, len(sources))...)
	messages := 0
	for _, s := range sources {
		messages += len(s)
	}

	// Widen the window until it has want entries on average. Each window visits all sources, so more sources need more
	// entries to pay for that.
	window := uint64(1 << 12)
	for want := uint64(max(8192, 8*len(sources))); window < uint64(end) && window*uint64(messages) < want*uint64(end); {
		window *= 2
	}

	for start := uint64(0); start < uint64(end); start += window {
		first := len(into)
		for i, s := range sources {
			n := m.next[i]
			for ; n < len(s) && uint64(uint32(s[n])) < start+window; n++ {
				into = append(into, uint32(s[n])-uint32(start))
			}
			m.next[i] = n
		}

		sorted := into[first:]
		if len(sources) > 1 {
			m.sorter.Sort(sorted, window)
		}
		for i := range sorted {
			sorted[i] += uint32(start)
		}
	}
	return into
}
