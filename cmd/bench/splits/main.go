// Command splits measures what the split of a sorted run is worth. It writes one history to real files, and merges it
// with three splits: the adaptive one, one store for each subtree of three levels, and one store per run. Then it reads
// the same topics and subtrees from each, through an object store with latency. It checks each message.
//
// Use `make bench NAME=splits`.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"

	"chorale/cmd/bench/laps"
)

type options struct {
	laps.Source
	length, json    string
	segmentKiB      int64
	fanOut, readers int
	storeKiB        int64
	latency         time.Duration
}

func parse(args []string) (o options, err error) {
	f := flag.NewFlagSet("splits", flag.ExitOnError)
	o.Source.Flags(f)
	f.StringVar(&o.length, "length", "14M", "`length` of the history, in messages (10M) or laps (20laps)")
	f.Int64Var(&o.segmentKiB, "segment-size", 16<<10, "size of a memtable in `KiB`")
	f.IntVar(&o.fanOut, "fan-out", 32, "segments per sorted run")
	f.Int64Var(&o.storeKiB, "store-size", defaults.StoreBytes>>10, "size of an adaptive store in `KiB`")
	f.IntVar(&o.readers, "readers", 30, "readers in each size class")
	f.DurationVar(&o.latency, "latency", 20*time.Millisecond, "added to each request to the object store")
	f.StringVar(&o.json, "json", "", "write the cost of each reader to this `file`")

	if err := f.Parse(args); err != nil {
		return o, err
	}
	switch {
	case f.NArg() > 0:
		return o, fmt.Errorf("unexpected argument %q: see -help", f.Arg(0))
	case o.segmentKiB < 1 || o.storeKiB < 1 || o.readers < 1 || o.fanOut < 2:
		return o, errors.New("-segment-size, -store-size and -readers must be at least 1, and -fan-out at least 2")
	}
	return o, nil
}

func main() {
	log.SetFlags(log.Ltime)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

// result has the measurements of one split. Each split has the same classes, with the same filters.
type result struct {
	Split        string  `json:"split"`
	Runs         int     `json:"runs"`
	Files        int     `json:"files"`
	Bytes        int64   `json:"bytes"`
	MergeSeconds float64 `json:"merge_seconds"`
	Classes      []class `json:"classes"`
}

// class is a group of readers of similar size.
type class struct {
	Name    string `json:"name"`
	Readers []cost `json:"readers"`
	parts   []laps.Part
}

// classes chooses up to n topics and n subtrees from each size class. They are spread evenly over the class.
func classes(s *laps.Stream, n int) (out []class) {
	bounds := []float64{0, 0.00001, 0.0001, 0.001, 0.01, 2}
	names := []string{"below 0.001 %", "0.001 to 0.01 %", "0.01 to 0.1 %", "0.1 to 1 %", "from 1 %"}
	add := func(kind string, all laps.BySize) {
		for i, name := range names {
			outside := func(p laps.Sized) bool { return p.Share < bounds[i] || p.Share >= bounds[i+1] }
			members := slices.DeleteFunc(slices.Clone(all), outside)
			c := class{Name: kind + " " + name}
			for j, k := 0, min(n, len(members)); j < k; j++ {
				c.parts = append(c.parts, members[(2*j+1)*len(members)/(2*k)].Part)
			}
			if len(c.parts) > 0 {
				out = append(out, c)
			}
		}
	}

	add("topics", s.Singles())
	add("subtrees", s.Subtrees())
	return append(out, class{Name: "everything", parts: []laps.Part{s.All()}})
}

func run(ctx context.Context, args []string, out io.Writer) error {
	o, err := parse(args)
	if err != nil {
		return err
	}

	log.Print("preparing the stream")
	stream, err := o.Open()
	if err != nil {
		return err
	}
	length, err := stream.ParseLength(o.length)
	if err != nil {
		return err
	}

	dir, err := os.MkdirTemp("", "splits")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	b := newBench(o, dir, stream, length)
	if err := b.writeSegments(ctx); err != nil {
		return fmt.Errorf("write the segments: %w", err)
	}

	var results []result
	chosen := classes(stream, o.readers)
	for _, s := range splits {
		r, err := b.measure(ctx, s, chosen)
		if err != nil {
			return fmt.Errorf("split %q: %w", s.name, err)
		}
		results = append(results, r)
	}

	fmt.Fprintf(out, "%s\n%d messages, %v of latency\n\n", stream, length, o.latency)
	printResults(out, results)

	if o.json == "" {
		return nil
	}
	text, err := json.MarshalIndent(results, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(o.json, append(text, '\n'), 0o644)
}

func printResults(out io.Writer, results []result) {
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "split\truns\tfiles\tMB\tseconds to merge\t")
	for _, r := range results {
		fmt.Fprintf(t, "%s\t%d\t%d\t%.1f\t%.1f\t\n", r.Split, r.Runs, r.Files, float64(r.Bytes)/1e6, r.MergeSeconds)
	}
	t.Flush()

	fmt.Fprintln(out, "\nMeans per reader. Each reader starts with empty caches.")
	fmt.Fprintln(t, "class\treaders\tkB delivered\tsplit\tkB read\tkB fetched\trequests\tfiles\tms\tslowest\t")
	for i, c := range results[0].Classes {
		for _, r := range results {
			var sum cost
			var slowest float64
			for _, x := range r.Classes[i].Readers {
				sum.add(x)
				slowest = max(slowest, x.Seconds)
			}

			n := float64(len(c.Readers))
			mean := func(v int64) float64 { return float64(v) / n }
			if r.Split == results[0].Split {
				fmt.Fprintf(t, "%s\t%d\t%.1f\t", c.Name, len(c.Readers), mean(sum.Delivered)/1e3)
			} else {
				fmt.Fprint(t, "\t\t\t")
			}
			over := ""
			if sum.Late {
				over = "> "
			}
			fmt.Fprintf(t, "%s\t%.1f\t%.1f\t%.1f\t%.1f\t%s%.0f\t%s%.0f\t\n", r.Split, mean(sum.Read)/1e3,
				mean(sum.Fetched)/1e3, mean(sum.Requests), mean(sum.Files), over, 1e3*sum.Seconds/n, over, 1e3*slowest)
		}
	}
	t.Flush()
}
