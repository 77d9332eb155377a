package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"path/filepath"
	"slices"
	"time"

	"chorale/cmd/bench/laps"
	"chorale/compactor"
	"chorale/compactor/layout"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/segments"
)

// This file writes the history as segments, and merges them once for each split. A split chooses cuts: the topic names
// at which one store ends and the next begins.

var defaults = compactor.DefaultSettings()

// split is a way to divide the topics of some segments among stores.
type split struct {
	name string
	cuts func(b *bench, ctx context.Context, inputs []segments.FileMeta) ([]string, error)
}

var splits = []split{
	{"adaptive", (*bench).adaptive},
	{"three levels", (*bench).threeLevels},
	{"one store", func(*bench, context.Context, []segments.FileMeta) ([]string, error) {
		return nil, nil
	}},
}

// adaptive returns the cuts that a leader would choose.
func (b *bench) adaptive(ctx context.Context, inputs []segments.FileMeta) ([]string, error) {
	settings := defaults
	settings.StoreBytes = b.storeKiB << 10
	return b.builder.AdaptiveCuts(ctx, inputs, settings)
}

func (b *bench) threeLevels(_ context.Context, inputs []segments.FileMeta) ([]string, error) {
	volumes, err := b.builder.Volumes(inputs)
	return layout.ThreeLevelCuts(volumes), err
}

// bench is one run of the benchmark.
type bench struct {
	options
	dir       string
	stream    *laps.Stream
	length    uint64
	published *laps.History
	builder   *layout.Builder
	unmerged  []segments.FileMeta
}

func newBench(o options, dir string, s *laps.Stream, length uint64) *bench {
	return &bench{options: o, dir: dir, stream: s, length: length, published: s.History(length)}
}

// batchMessages is how many messages are appended at a time.
const batchMessages = 500

// writeSegments writes the history, without any merge.
func (b *bench) writeSegments(ctx context.Context) (err error) {
	b.builder, err = layout.NewBuilder(disk.OS(b.dir), b.segmentKiB<<10, func(f func()) { go f() })
	if err != nil {
		return err
	}

	var name string
	var draft message.Draft
	var pace progress
	for seq := uint64(1); seq <= b.length; seq++ {
		name, draft.Payload = b.stream.Message(draft.Payload[:0], seq)
		// As on a node, the messages of a batch share their time.
		b.builder.Append(name, draft, int64(seq/batchMessages)*int64(time.Millisecond))
		if seq%batchMessages != 0 {
			continue
		}

		if err := errors.Join(b.builder.EndBatch(), ctx.Err()); err != nil {
			return err
		}
		pace.logf("wrote %d of %d messages", seq, b.length)
	}

	b.unmerged, err = b.builder.Finish()
	return err
}

// merge merges all segments into sorted runs, and returns the manifest. The last run may be smaller.
func (b *bench) merge(ctx context.Context, s split) (m segments.Manifest, err error) {
	for inputs := range slices.Chunk(b.unmerged, b.fanOut) {
		cuts, err := s.cuts(b, ctx, inputs)
		if err != nil {
			return m, err
		}

		log.Printf("%s: merging messages %d to %d into %d stores", s.name, inputs[0].First, inputs[len(inputs)-1].Last,
			len(cuts)+1)
		stores, err := b.builder.Merge(ctx, inputs, cuts)
		if err != nil {
			return m, err
		}
		m.Files = append(m.Files, stores...)
	}
	return m, nil
}

// measure builds the runs of a split, and reads all classes from them.
func (b *bench) measure(ctx context.Context, s split, classes []class) (result, error) {
	begin := time.Now()
	m, err := b.merge(ctx, s)
	if err != nil {
		return result{}, err
	}

	r := result{Split: s.name, Runs: len(m.Ranges()), Files: len(m.Files), MergeSeconds: time.Since(begin).Seconds()}
	for _, f := range m.Files {
		r.Bytes += f.Bytes
	}

	files := filepath.Join(b.dir, layout.FilesDir)
	if m, err = uploaded(m, files); err != nil {
		return r, err
	}

	var pace progress
	for _, c := range classes {
		for i, p := range c.parts {
			pace.logf("%s: %s, reader %d of %d", s.name, c.Name, i+1, len(c.parts))
			x, err := b.read(ctx, m, files, p)
			if err != nil {
				return r, fmt.Errorf("read %s: %w", p, err)
			}
			c.Readers = append(c.Readers, x)
		}
		r.Classes = append(r.Classes, c)
	}
	return r, nil
}

// progress logs at most one line in 10 seconds.
type progress struct {
	last time.Time
}

func (p *progress) logf(format string, args ...any) {
	if time.Since(p.last) > 10*time.Second {
		log.Printf(format, args...)
		p.last = time.Now()
	}
}
