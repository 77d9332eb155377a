// Command history measures how the cost of recovery grows with the length of the history. It grows the history of one
// real node in steps. After each step, it waits for compaction, restarts the node, and measures the same recoveries
// with a cold page cache, on a live stream. It compares each delivered message with the published one.
// It needs Linux.
//
// Use `make bench NAME=history`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	"chorale/cmd/bench/laps"
	"chorale/jepsen/procs"
)

type options struct {
	laps.Source
	binary, work, steps       string
	serve                     []string // flags for the node
	clients, stalled, freeGiB int
	iops                      int
	only                      *regexp.Regexp // nil for the default recoveries
	growOnly                  bool
	timeout, stallFor         time.Duration
	json, plot, show          string
}

func parse(args []string) (o options, err error) {
	f := flag.NewFlagSet("history", flag.ExitOnError)
	f.Usage = func() {
		fmt.Fprintln(f.Output(), "Usage: history [flags] [-- flags of chorale serve]")
		f.PrintDefaults()
	}

	o.Source.Flags(f)
	f.StringVar(&o.binary, "chorale", "bin/chorale", "the `binary` to measure")
	f.StringVar(&o.steps, "steps", "4M,12M,36M", "measure at these total `lengths`, in messages (10M) or laps (20laps)")
	f.StringVar(&o.work, "work", "", "keep the data and the results in this `directory`, and continue from there")
	f.IntVar(&o.freeGiB, "keep-free", 4, "stop publishing when the disk has less than this many `GiB` free")
	f.IntVar(&o.clients, "clients", 1000, "clients in a crowd")
	f.IntVar(&o.iops, "iops", 0, "limit recoveries to this many disk `reads` and 125 MiB per second (needs root)")
	f.Func("only", "measure the recoveries whose names match this `regexp`; . selects all", func(s string) (err error) {
		o.only, err = regexp.Compile(s)
		return err
	})
	f.BoolVar(&o.growOnly, "grow-only", false, "publish and wait for compaction, but measure no recovery")
	f.IntVar(&o.stalled, "stalled", 0, "measure the memory for this `number` of readers that stop reading")
	f.DurationVar(&o.stallFor, "stall-for", 15*time.Second, "how long these readers stall")
	f.DurationVar(&o.timeout, "timeout", 30*time.Minute, "give up on a recovery after this time")
	f.StringVar(&o.json, "json", "", "write the results to this `file`")
	f.StringVar(&o.plot, "plot", "", "write a plot to this SVG `file`")
	f.StringVar(&o.show, "show", "", "measure nothing; print and plot the results in this JSON `file`")

	if err := f.Parse(args); err != nil {
		return o, err
	}
	o.serve = f.Args()

	switch {
	case o.growOnly && (o.only != nil || o.stalled > 0):
		return o, errors.New("-grow-only measures nothing: remove it, or remove -only and -stalled")
	case o.clients < 1 || o.stalled < 0:
		return o, errors.New("-clients must be at least 1, and -stalled at least 0")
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

// bench is one run of the benchmark.
type bench struct {
	options
	out      io.Writer
	stream   *laps.Stream
	subtrees func() laps.BySize
	node     *node
	results  results
}

func run(ctx context.Context, args []string, out io.Writer) (err error) {
	b := &bench{out: out}
	b.options, err = parse(args)
	if err != nil {
		return err
	}

	if b.show != "" {
		b.results, err = readResults(b.show)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, b.results.Stream)
		for i := range b.results.Steps {
			b.results.print(out, i)
		}
		return b.export()
	}

	if b.work == "" {
		b.work, err = os.MkdirTemp("", "history")
		if err != nil {
			return err
		}
		defer os.RemoveAll(b.work)
	}

	lengths, err := b.prepare()
	if err != nil {
		return err
	}

	cluster, err := procs.New(b.binary, b.work, 1, b.serve...)
	if err != nil {
		return err
	}
	b.node = &node{Node: cluster.Nodes[0]}
	defer b.node.stop()
	if err = b.runSteps(ctx, lengths); err != nil && ctx.Err() == nil {
		cluster.PrintLogs(os.Stderr)
	}
	return err
}

// prepare loads the stream and the results of earlier runs in the same directory. It returns the steps in messages.
func (b *bench) prepare() (lengths []uint64, err error) {
	log.Print("preparing the stream")
	b.stream, err = b.Open()
	if err != nil {
		return nil, err
	}

	for text := range strings.SplitSeq(b.steps, ",") {
		n, err := b.stream.ParseLength(text)
		if err != nil {
			return nil, err
		}
		if len(lengths) > 0 && n <= lengths[len(lengths)-1] {
			return nil, fmt.Errorf("-steps %s must ascend: each step is the total length of the history", b.steps)
		}
		lengths = append(lengths, n)
	}

	stream := b.stream.String()
	switch b.results, err = readResults(b.stateFile()); {
	case errors.Is(err, fs.ErrNotExist):
		b.results.Stream = stream
	case err != nil:
		return nil, err
	case b.results.Stream != stream:
		return nil, fmt.Errorf("%s has another stream (%s): use the same flags for it, or another -work",
			b.work, b.results.Stream)
	}

	fmt.Fprintln(b.out, stream)
	b.subtrees = sync.OnceValue(b.stream.Subtrees)
	if err := os.MkdirAll(b.work, 0o750); err != nil {
		return nil, err
	}
	return lengths, b.results.write(b.stateFile())
}

func (b *bench) stateFile() string { return filepath.Join(b.work, "results.json") }

// runSteps skips the lengths that the history has passed. If it has passed all, runSteps measures it as it is.
func (b *bench) runSteps(ctx context.Context, lengths []uint64) error {
	if err := b.node.restart(ctx); err != nil {
		return err
	}
	status, err := b.node.status(ctx)
	if err != nil {
		return err
	}

	end := status.LastSeq
	for i, length := range lengths {
		if length <= end && i < len(lengths)-1 {
			continue
		}
		if !b.node.Running() {
			if err := b.node.restart(ctx); err != nil {
				return err
			}
		}

		s, err := b.grow(ctx, end, max(length, end))
		if err != nil {
			return err
		}
		if err := b.measure(ctx, &s); err != nil {
			return err
		}

		b.results.add(s)
		b.results.print(b.out, len(b.results.Steps)-1)
		if err := errors.Join(b.results.write(b.stateFile()), b.export()); err != nil {
			return err
		}

		if end = s.Messages; end < length {
			fmt.Fprintf(b.out, "\nStopped before %s messages: see -keep-free.\n", commas(length))
			break
		}
	}
	return nil
}

// export writes the files that the user has asked for. It runs after each step, so an interruption loses little.
func (b *bench) export() error {
	if b.json != "" {
		if err := b.results.write(b.json); err != nil {
			return err
		}
	}
	if b.plot == "" {
		return nil
	}
	return os.WriteFile(b.plot, draw(b.results), 0o644)
}

// progress calls report every 10 seconds and logs its result, until stop is called.
func progress(report func() string) (stop func()) {
	return every(10*time.Second, func() { log.Print(report()) })
}

// every calls do at an interval. After stop has returned, do doesn't run.
func every(interval time.Duration, do func()) (stop func()) {
	quit, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for tick := time.Tick(interval); ; {
			select {
			case <-tick:
				do()
			case <-quit:
				return
			}
		}
	}()
	return func() {
		close(quit)
		<-done
	}
}
