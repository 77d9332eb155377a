package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/cmd/bench/volume"
)

// This file has the scenario publish, in which one publisher sends as fast as it can, with many messages in flight.
//
// A short load flatters Chorale, which merges its files later. So with -lasting, Chorale gets enough messages for its
// second merge, and its time ends only when no merge is due. The peers merge nothing, and publish for -for as usual.

// bulkOptions are the flags of the scenario.
type bulkOptions struct {
	warmUpMiB  int
	lastingMiB int  // of records; 0 for a load that ends after -for
	limitDisks bool // each node may write only as fast as to a cloud volume
	megabits   int  // per second, that all connections share; 0 is no limit
}

// recordOverhead is about how many bytes a record in Chorale's segments has besides its payload.
const recordOverhead = 48

// warmUpSize is the size of the messages that a new cluster receives before its throughput is measured. They fill
// Chorale's tip: using a page of memory for the first time is slow, and happens only once.
const warmUpSize = 16 << 10

// publishLoad is a load of the scenario publish.
type publishLoad struct {
	label string
	title string // in the published tables
	size  int    // of a payload
	json  bool   // the other payloads are random bytes
}

var publishLoads = []publishLoad{
	{label: "publish 128 B", title: "128 B", size: 128},
	{label: "publish 1024 B", title: "1 KiB", size: 1024},
	{label: "publish JSON", title: "1 KiB of JSON", size: 1024, json: true},
}

// publish measures how fast messages become durable. Each load gets a new cluster, because it would otherwise pay for
// the merges that an earlier load has left.
func (r *run) publish(dir string) (err error) {
	for _, load := range publishLoads {
		if !r.begin("%s", load.label) {
			continue
		}

		r.script = randomScript()
		if load.json {
			r.script = jsonScript()
		}
		if k, ok := r.system.(*kafka); ok {
			k.compress = load.json
		}
		flood := func(ctx context.Context) error { return r.flood(ctx, dir, load.size) }
		err = errors.Join(err, r.onNewCluster(dir, flood))
	}
	return err
}

// flood warms up a new cluster, measures it, and then verifies all that it has published.
func (r *run) flood(ctx context.Context, dir string, size int) error {
	warmUp := r.bulk.warmUpMiB << 20 / warmUpSize
	if _, err := r.send(ctx, warmUpSize, func(sent int) bool { return sent < warmUp }); err != nil {
		return err
	}

	var limited []int
	if r.bulk.limitDisks {
		limited = r.PIDs()
	}
	var sent int
	err := volume.LimitWrites(limited, dir, func() error {
		return whileLinkIsLimited(r.bulk.megabits, func() (err error) {
			sent, err = r.measureFlood(ctx, size)
			return err
		})
	})
	if err != nil {
		return err
	}

	if err := r.read(ctx, 0, everything(sent), size); err != nil {
		return fmt.Errorf("%s: verify the messages: %w", r.label, err)
	}
	return nil
}

func (r *run) measureFlood(ctx context.Context, size int) (sent int, err error) {
	before, errUsage := measure(r)
	bytesBefore, errBytes := bytesOnLink()
	if err := errors.Join(errUsage, errBytes); err != nil {
		return 0, err
	}

	begun := time.Now()
	var ended time.Time
	if c, isChorale := r.system.(*chorale); isChorale && r.bulk.lastingMiB > 0 {
		sent, err = r.send(ctx, size, func(sent int) bool { return sent < r.bulk.lastingMiB<<20/(size+recordOverhead) })
		if err == nil {
			r.record("until the last acknowledgement, messages/s", float64(sent)/time.Since(begun).Seconds())
			ended, err = c.awaitDueMerges(ctx)
		}
	} else {
		sent, err = r.send(ctx, size, func(sent int) bool { return sent%64 != 0 || time.Since(begun) < r.busy })
		ended = time.Now()
	}
	if err != nil {
		return 0, err
	}

	after, errUsage := measure(r)
	bytesAfter, errBytes := bytesOnLink()
	payloadBytes := float64(sent * size)
	r.recordCosts(sent, ended.Sub(begun).Seconds(), after.cpu-before.cpu, after.clientCPU-before.clientCPU)
	r.record("bytes per payload byte", (after.written-before.written)/payloadBytes/nodes)
	r.record("peak memory of a node, MiB", after.peakMemory/(1<<20))
	if bytesAfter > 0 {
		r.record("bytes on the wire per payload byte", float64(bytesAfter-bytesBefore)/payloadBytes)
	}
	return sent, errors.Join(errUsage, errBytes)
}
