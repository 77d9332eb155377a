// Package tipbench benchmarks reads from the tip, the in-memory buffer of the newest messages. It needs no
// cluster. It measures the cost per delivered message, with and without the partition indexes. It also compares
// ways to merge the indexes.
package tipbench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/tip"
)

// Options describe a run. Run measures every combination of the values in the slice fields.
type Options struct {
	// Data is the path of a sample stream to use instead of random messages. MessageBytes then caps the payload sizes.
	Data          string
	RingBytes     int64 // size of the tip
	MessageBytes  []int // payload sizes
	Partitions    []int
	Topics        int // per partition
	Readers       []int
	Selectivities []float64
	Rounds        int
	Seed          uint64
	// Progress is called with the number of finished and total scenarios.
	Progress func(done, total int64)
}

func (o Options) validate() error {
	if o.RingBytes < tip.MinBytes || o.RingBytes > tip.MaxBytes {
		return fmt.Errorf("a tip of %d bytes: %d to %d are allowed", o.RingBytes, tip.MinBytes, int64(tip.MaxBytes))
	}
	for _, n := range o.MessageBytes {
		if n < 0 || n > message.MaxPayloadBytes {
			return fmt.Errorf("messages of %d bytes: up to %d are allowed", n, message.MaxPayloadBytes)
		}
	}
	for _, share := range o.Selectivities {
		if !(share > 0 && share <= 1) {
			return fmt.Errorf("selectivity %g: must be greater than 0 and at most 1", share)
		}
	}
	for _, n := range slices.Concat([]int{o.Topics, o.Rounds}, o.Partitions, o.Readers) {
		if n < 1 || n > 1<<20 {
			return fmt.Errorf("invalid count %d: partitions, topics, readers and rounds must each be between 1 and %d", n, 1<<20)
		}
	}
	return nil
}

// Scenario holds the parameters of one measurement.
type Scenario struct {
	Data         string `json:"data,omitempty"`
	RingBytes    int64  `json:"ring_bytes"`
	MessageBytes int    `json:"message_bytes"`
	Partitions   int    `json:"partitions"`
	Topics       int    `json:"topics"`
	// Readers is the number of readers that recover at the same time, each with different filters.
	Readers int `json:"readers"`
	// Selectivity is the share of the messages that each reader wants.
	Selectivity float64 `json:"selectivity"`
	Seed        uint64  `json:"seed"`
}

// Report is the result of a run. Programs read its JSON form.
type Report struct {
	Rounds    int      `json:"rounds"`
	Scenarios []Result `json:"scenarios"`
	// Skipped lists the scenarios in which no filters were found for the requested selectivity.
	Skipped []string `json:"skipped,omitempty"`
}

// Result holds the medians of all rounds. Times are per delivered message. The method "linear" scans the whole tip, and
// "merge" merges the partition indexes. The third method, "index", is what a node does: it uses "linear" or "merge",
// whichever should be faster.
type Result struct {
	Scenario
	Delivered int     `json:"delivered"` // to all readers, in one round
	LinearCPU float64 `json:"linear_cpu_ns_per_message"`
	IndexCPU  float64 `json:"index_cpu_ns_per_message"`
	// ColdCPU is IndexCPU with empty processor caches.
	ColdCPU    float64 `json:"index_cold_cpu_ns_per_message"`
	MergeCPU   float64 `json:"merge_cpu_ns_per_message"`
	LinearWall float64 `json:"linear_wall_ns_per_message"`
	IndexWall  float64 `json:"index_wall_ns_per_message"`
	Ratio      float64 `json:"ratio"`      // LinearCPU / IndexCPU
	ColdRatio  float64 `json:"cold_ratio"` // LinearCPU / ColdCPU
	// Better is min(LinearCPU, MergeCPU) / IndexCPU. A value below 0.95 means that the tip chose the slower method.
	Better     float64 `json:"better_ratio"`
	Allocs     float64 `json:"index_allocs_per_recovery"`
	AllocBytes float64 `json:"index_alloc_bytes_per_recovery"`
	Memory     Memory  `json:"tip"`
}

// Memory describes the size of the tip's contents and indexes.
type Memory struct {
	Messages   int   `json:"messages"`
	Bytes      int64 `json:"bytes"`
	IndexBytes int64 `json:"index_bytes"`
}

// Run measures all scenarios.
func Run(ctx context.Context, o Options) (*Report, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}

	report := &Report{Rounds: o.Rounds}
	done := 0
	total := len(o.MessageBytes) * len(o.Partitions) * len(o.Readers) * len(o.Selectivities)
	for _, size := range o.MessageBytes {
		for _, partitions := range o.Partitions {
			r, err := newRing(ctx, o, size, partitions)
			if err != nil {
				return nil, err
			}
			for _, readers := range o.Readers {
				for _, share := range o.Selectivities {
					o.Progress(int64(done), int64(total))
					done++
					result, err := r.measure(ctx, readers, share, o.Rounds)
					switch {
					case errors.Is(err, errNoShare):
						report.Skipped = append(report.Skipped, fmt.Sprintf("%d partitions, %g wanted: %v", r.Partitions, share, err))
					case err != nil:
						return nil, err
					default:
						report.Scenarios = append(report.Scenarios, result)
					}
				}
			}
		}
	}
	return report, nil
}

// measure reports how long the readers take to recover with each method.
func (r *ring) measure(ctx context.Context, readers int, share float64, rounds int) (out Result, err error) {
	filters, buffers := make([]*topic.Filters, readers), make([][]byte, readers)
	for i := range filters {
		filters[i], err = r.filters(share, i)
		if err != nil {
			return out, err
		}
		buffers[i] = make([]byte, 0, readBytes)
	}

	recoverAll := func(m tip.Method) cost {
		return costOf(readers, func(i int) int { return r.recover(filters[i], m, buffers[i]) })
	}

	var linear, cold, index, merge []cost
	for n := range rounds {
		if err := ctx.Err(); err != nil {
			return out, err
		}
		linear = append(linear, recoverAll(tip.Linear)) // also evicts the CPU caches for the cold run
		cold = append(cold, recoverAll(tip.Planned))
		for i := range 2 { // alternate the order, because the first run warms the caches for the second
			if (n+i)%2 == 0 {
				index = append(index, recoverAll(tip.Planned))
			} else {
				merge = append(merge, recoverAll(tip.Indexed))
			}
		}
	}

	stats := r.tip.Stats()
	out = Result{
		Scenario: r.Scenario, Delivered: index[0].messages,
		LinearCPU: median(linear, cost.cpuPerMessage), LinearWall: median(linear, cost.wallPerMessage),
		IndexCPU: median(index, cost.cpuPerMessage), IndexWall: median(index, cost.wallPerMessage),
		ColdCPU: median(cold, cost.cpuPerMessage), MergeCPU: median(merge, cost.cpuPerMessage),
		Allocs:     median(index, func(c cost) float64 { return float64(c.allocs) / float64(readers) }),
		AllocBytes: median(index, func(c cost) float64 { return float64(c.allocBytes) / float64(readers) }),
		Memory:     Memory{Messages: r.messages, Bytes: stats.Bytes, IndexBytes: int64(stats.Blocks) * blockBytes},
	}

	out.Readers, out.Selectivity = readers, share
	out.Ratio = out.LinearCPU / out.IndexCPU
	out.ColdRatio = out.LinearCPU / out.ColdCPU
	out.Better = min(out.LinearCPU, out.MergeCPU) / out.IndexCPU
	return out, nil
}

// recover reads the whole tip and returns the number of delivered messages.
func (r *ring) recover(f *topic.Filters, method tip.Method, buf []byte) (delivered int) {
	reader := r.tip.NewReader(topic.NewSelection(r.table, f), r.tip.First()-1)
	reader.Force(method)
	for {
		_, p, err := reader.Read(buf, cap(buf))
		if err != nil {
			panic(err) // can't happen, because nothing is appended during the read
		}
		delivered += p.Count
		if p.Scanned >= r.tip.Head() {
			return delivered
		}
	}
}

// legend explains the columns of the table.
const legend = `CPU nanoseconds per delivered message, medians of %d rounds
  linear  scan the whole tip               index  what a node does
  cold    index with empty CPU caches      merge  always use the partition indexes
  ratio   linear divided by index

`

func (r *Report) WriteTable(w io.Writer) error {
	fmt.Fprintf(w, legend, r.Rounds)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "payload\tpartitions\treaders\twanted\tdelivered\tlinear\tindex\tratio\tcold\tmerge\tallocs\t")
	for _, s := range r.Scenarios {
		fmt.Fprintf(t, "%d\t%d\t%d\t%g\t%d\t%.1f\t%.1f\t%.2f\t%.1f\t%.1f\t%.0f\t\n",
			s.MessageBytes, s.Partitions, s.Readers, s.Selectivity, s.Delivered, s.LinearCPU, s.IndexCPU, s.Ratio, s.ColdCPU,
			s.MergeCPU, s.Allocs)
	}
	if err := t.Flush(); err != nil {
		return err
	}

	for _, s := range r.Skipped {
		fmt.Fprintf(w, "skipped: %s\n", s)
	}
	return nil
}
