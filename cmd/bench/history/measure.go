package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/cmd/bench/laps"
	"chorale/cmd/bench/volume"
	"chorale/internal/wait"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
)

// This file measures one step, that is, one length of the history. A task describes clients that read at the same
// time, and a recovery is the measured result of a task.

// explainedReaders is how many readers of a crowd stand for all in the ratio of decoded bytes.
const explainedReaders = 10

// measure restarts the node, and adds the files, the recoveries and the stalled readers to a step. It may leave the
// node stopped.
func (b *bench) measure(ctx context.Context, s *step) error {
	if b.growOnly {
		return b.describe(ctx, s)
	}
	tasks, err := b.tasks(ctx, s.Messages)
	if err != nil {
		return err
	}

	log.Print("restarting the node on a copy of its data")
	// Messages are published during the measurements. They must not take seqs in the real history, where each message is
	// computed from its seq.
	return b.node.onCopy(ctx, func() error { return b.measureTasks(ctx, s, tasks) })
}

// measureTasks needs a node that has just started.
func (b *bench) measureTasks(ctx context.Context, s *step, tasks []task) (err error) {
	s.StartSeconds = b.node.start.Seconds()
	if s.Backlog == 0 { // the node may have written a memtable when it stopped, so a job may be due
		s.Backlog, err = b.node.settle(ctx)
		if err != nil {
			return err
		}
	}
	if err := b.describe(ctx, s); err != nil {
		return err
	}

	b.node.lowest = math.MaxUint64
	for _, t := range tasks {
		var r recovery
		reads, err := volume.During(b.node.PID(), b.node.Dir, b.iops, func() error {
			return b.node.whileLive(ctx, func() (err error) {
				r, err = b.recover(ctx, t, s.Messages)
				return err
			})
		})
		r.DiskReads, r.IOPS = reads, b.iops
		if err != nil {
			return fmt.Errorf("%s: %w", t.name, err)
		}
		log.Printf("%s: %.3f s, and %.2f s of the node's CPU", t.name, r.Seconds, r.CPUSeconds)
		s.Recoveries = append(s.Recoveries, r)
	}

	for i, t := range tasks { // afterwards, because this fills the node's caches
		if err := b.explain(ctx, t, &s.Recoveries[i]); err != nil {
			return fmt.Errorf("explain %s: %w", t.name, err)
		}
	}

	if b.stalled > 0 {
		s.Stalled, err = b.stall(ctx, s.Messages)
	}
	return err
}

// describe adds the node's version and files to a step.
func (b *bench) describe(ctx context.Context, s *step) error {
	status, err := b.node.status(ctx)
	if err != nil {
		return err
	}
	if status.LastSeq != s.Messages {
		return fmt.Errorf("the node has %d messages, want %d", status.LastSeq, s.Messages)
	}

	s.Version, s.Flags = status.Version, b.serve
	s.Layout, err = b.node.layout(ctx)
	s.Layout.ColdBytes = status.GetObjectStore().GetColdBytes()
	return err
}

// explain asks the node how many bytes of its files some readers of a task decode, and how many of them they want.
func (b *bench) explain(ctx context.Context, t task, r *recovery) error {
	if t.name == latestName { // the node explains only readers of a range
		return nil
	}

	n := min(len(t.readers), explainedReaders)
	for i := range n {
		middle := (2*i + 1) * len(t.readers) / (2 * n)
		for response, err := range admin.New(b.node.client).Explain(ctx, t.readers[middle].SubscribeOptions) {
			if err != nil {
				return err
			}
			for _, p := range response.Parts {
				if p.Source == api.ExplainPart_FILES {
					r.DecodedBytes += p.DecodedBytes
					r.WantedBytes += p.Bytes.GetEstimate()
				}
			}
		}
	}
	return nil
}

// connect returns n clients, each with an open connection of its own. Close them even after an error.
func (b *bench) connect(ctx context.Context, n int, o ...grpc.DialOption) (clients []*client.Client, err error) {
	for range n {
		c, err := client.Dial([]string{b.node.API}, client.Options{Nodes: client.GivenOnly, DialOptions: o})
		if err != nil {
			return clients, err
		}
		clients = append(clients, c)
		if _, err := admin.New(c).Retention(ctx); err != nil { // any cheap call opens the connection
			return clients, err
		}
	}
	return clients, nil
}

func closeAll(clients []*client.Client) {
	for _, c := range clients {
		c.Close()
	}
}

// tally counts what the clients of a task have received.
type tally struct{ messages, bytes atomic.Uint64 }

// addSince adds what a check has accepted since it had the given counts.
func (t *tally) addSince(c *laps.Check, messages, bytes uint64) {
	t.messages.Add(c.Messages - messages)
	t.bytes.Add(c.Bytes - bytes)
}

// recover runs all clients of a task at once, with a cold page cache. A time-out is a result, not an error.
func (b *bench) recover(ctx context.Context, t task, end uint64) (recovery, error) {
	r := recovery{Name: t.name, Clients: len(t.readers) + t.members}
	if len(t.readers) == 1 && len(t.readers[0].Filters) == 1 {
		r.Filter = t.readers[0].Filters[0]
	}

	clients, err := b.connect(ctx, r.Clients)
	defer closeAll(clients)
	if err != nil {
		return r, err
	}

	if err := b.node.dropPageCache(); err != nil {
		return r, err
	}
	earlier, err := b.node.status(ctx)
	if err != nil {
		return r, err
	}
	before, err := b.node.resetPeak()
	if err != nil {
		return r, err
	}

	var count tally
	defer progress(func() string { return fmt.Sprintf("%s: %s messages", t.name, commas(count.messages.Load())) })()
	limited, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	group, running := errgroup.WithContext(limited)

	begin := time.Now()
	for i, reader := range t.readers {
		group.Go(func() error { return reader.drain(running, clients[i], &count) })
	}
	if t.members > 0 {
		group.Go(func() error { return b.consume(running, clients, t.slots, end, &count) })
	}
	err = group.Wait()
	r.Seconds = time.Since(begin).Seconds()
	r.TimedOut = errors.Is(err, context.DeadlineExceeded) && limited.Err() != nil
	if err != nil && !r.TimedOut {
		return r, err
	}

	after, err := b.node.usage()
	if err != nil {
		return r, err
	}
	used := after.since(before)
	r.CPUSeconds = used.cpu
	r.ReadBytes = used.read
	r.DiskBytes = used.disk
	r.PeakBytes = used.peak
	r.Messages, r.Bytes = count.messages.Load(), count.bytes.Load()
	status, err := b.node.status(ctx)
	r.Requests = status.GetObjectStore().GetRequests() - earlier.GetObjectStore().GetRequests()
	return r, err
}

// drain reads a subscription to its end, and checks each message.
func (r reader) drain(ctx context.Context, c *client.Client, count *tally) error {
	s, err := c.Subscribe(ctx, r.SubscribeOptions)
	if err != nil {
		return err
	}
	defer s.Close()

	for {
		batch, err := s.NextBatch(ctx)
		if errors.Is(err, io.EOF) {
			return r.check.End()
		} else if err != nil {
			return err
		}

		messages, bytes := r.check.Messages, r.check.Bytes
		for m := range batch.All() {
			if err := r.check.Next(m.Seq, m.Topic, m.Payload); err != nil {
				return err
			}
		}
		count.addSince(r.check, messages, bytes)
		batch.Release()
	}
}

// stall measures the memory for readers of ** that stop after their first batch. They start at different seqs in the
// older half of the history, so they share little.
func (b *bench) stall(ctx context.Context, end uint64) (*stalled, error) {
	log.Printf("stalling %d readers", b.stalled)
	// Without a restart, the readers would use memory that the recoveries have left in the heap.
	if err := b.node.restart(ctx); err != nil {
		return nil, err
	}
	if _, err := b.node.resetPeak(); err != nil {
		return nil, err
	}

	// With the usual window, this process would buffer 8 MiB for each reader.
	clients, err := b.connect(ctx, b.stalled, grpc.WithStaticStreamWindowSize(64<<10))
	defer closeAll(clients)
	if err != nil {
		return nil, err
	}

	var started atomic.Uint64
	defer progress(func() string { return fmt.Sprintf("%d of %d readers have stalled", started.Load(), b.stalled) })()
	limited, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	for i, c := range clients {
		from := client.AfterSeq(end / 2 * uint64(i) / uint64(len(clients)))
		s, err := c.Subscribe(limited, client.SubscribeOptions{Filters: []string{"**"}, From: from})
		if err == nil {
			_, err = s.Next(limited)
		}
		if err != nil {
			return nil, fmt.Errorf("stalled reader %d: %w", i+1, err)
		}
		started.Add(1)
	}

	if !wait.Sleep(ctx, b.stallFor) {
		return nil, ctx.Err()
	}
	after, err := b.node.usage()
	// A start leaves garbage too, so the comparison is with the least memory that this history has needed.
	return &stalled{b.stalled, b.node.lowest, after.resident, after.peak}, err
}
