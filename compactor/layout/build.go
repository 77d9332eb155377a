package layout

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"strings"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file makes real data files without a cluster, for `chorale split`. A reader's waste depends on which blocks it
// must decode, and only real files show that. To "explain" a read means to find these blocks in the indexes.
// History.Cut ends a segment, and is unrelated to the cuts of a split.

// filesDir is the directory in which a Builder keeps its files.
const filesDir = "segments"

// Builder writes segments and merges them with the code of a node, but without Raft. Unlike a node, it keeps the
// segments after a merge, so it can merge them again with another split. It is not safe for concurrent use.
type Builder struct {
	Topics *topic.Table

	fsys    disk.FS
	spawn   func(func())
	history *segments.History
	lastSeq map[uint32]uint64 // by topic ID
	seq     uint64
	merges  uint64
}

// NewBuilder returns a builder that writes to an empty file system. For spawn, see segments.Options.Go.
func NewBuilder(fsys disk.FS, segmentBytes int64, spawn func(func())) (*Builder, error) {
	b := &Builder{Topics: topic.NewTable(), fsys: fsys, spawn: spawn, lastSeq: map[uint32]uint64{}}
	history, err := b.open(segments.Manifest{})
	if err != nil {
		return nil, err
	}

	history.SetTarget(segmentBytes)
	b.history = history
	return b, nil
}

// open opens files that the builder has written, for reading.
func (b *Builder) open(m segments.Manifest) (*segments.History, error) {
	history, err := segments.Open(segments.Options{
		FS:         b.fsys,
		Dir:        filesDir,
		Topics:     b.Topics,
		Go:         b.spawn,
		Processors: func() int { return runtime.GOMAXPROCS(0) },
		MaxSealed:  0, // a cut writes its file at once
	})
	if err != nil {
		return nil, err
	}
	return history, history.Restore(m, m.End()+1)
}

// Append adds a message to the current batch. The name and the draft must be valid. The time is in ns.
func (b *Builder) Append(name string, draft message.Draft, time int64) {
	b.seq++
	id, _ := b.Topics.InternAt([]byte(name), b.seq)
	b.history.Append(message.NewRecord(draft, id, b.seq, b.lastSeq[id], time))
	b.lastSeq[id] = b.seq
}

// EndBatch writes a segment if the memtable is full. As on a node, a segment never ends within a batch.
func (b *Builder) EndBatch() error {
	b.history.Publish()
	return errors.Join(b.history.CutIfFull(), b.install())
}

// finish writes the last segment, and returns all segments.
func (b *Builder) finish() ([]segments.FileMeta, error) {
	b.history.Publish()
	if err := errors.Join(b.history.Cut(), b.install()); err != nil {
		return nil, err
	}

	// A cut doesn't report a shortage, because a node would try again later.
	m := b.history.Manifest()
	if m.End() != b.seq {
		return nil, fmt.Errorf("only %d of %d messages were written: check the free space and the limit of open files",
			m.End(), b.seq)
	}
	return m.Files, nil
}

// install adds the new segments to the manifest.
func (b *Builder) install() error {
	for _, segment := range b.history.Proposals() {
		if err := errors.Join(b.history.Install(segments.Edit{Add: []segments.FileMeta{segment}})); err != nil {
			return err
		}
	}
	return nil
}

// volumes returns the topics of some segments, in tree order.
func (b *Builder) volumes(inputs []segments.FileMeta) ([]Volume, error) {
	var volumes []Volume
	for v, err := range b.history.Volumes(inputs) {
		if err != nil {
			return nil, err
		}
		volumes = append(volumes, Volume{strings.Clone(v.Name), v.Bytes})
	}
	return volumes, nil
}

// adaptiveCuts returns the cuts that a leader would choose if it merged these segments into one sorted run.
func (b *Builder) adaptiveCuts(
	ctx context.Context, inputs []segments.FileMeta, settings compactor.Settings,
) ([]string, error) {
	// With these settings, the next job has all inputs.
	settings.FanOut = len(inputs)
	settings.RangeBytes = math.MaxInt64

	ranges := compactor.Ranges(segments.Manifest{Files: inputs})
	task := compactor.Plan(compactor.State{Settings: settings, Ranges: ranges, FreeBytes: math.MaxInt64}).Next
	if task.Len() != len(inputs) {
		return nil, fmt.Errorf("%d segments have too many messages for one sorted run: use fewer", len(inputs))
	}

	job, err := compactor.NewJob(ctx, b.history, ranges, task, compactor.Retention{})
	return job.Cuts, err
}

// merge merges segments into one sorted run, and returns its stores. Unlike compactor.Build, it accepts any number of
// cuts, because a split by three levels can have thousands.
func (b *Builder) merge(ctx context.Context, inputs []segments.FileMeta, cuts []string) ([]segments.FileMeta, error) {
	b.merges++
	return b.history.Merge(segments.MergeOptions{
		Job:       b.merges,
		Inputs:    inputs,
		Cuts:      cuts,
		Parallel:  2 * runtime.GOMAXPROCS(0),
		TrimPoint: func(uint32, string) uint64 { return 0 },
		Pace:      func(int64) error { return ctx.Err() },
	})
}

// Fill finishes the builder, and sets the volumes, the cuts and the Explain functions of h. It merges all messages into
// one sorted run, twice: with the adaptive split, and without any split.
func (b *Builder) Fill(ctx context.Context, h *History, settings compactor.Settings) error {
	inputs, err := b.finish()
	if err != nil || len(inputs) == 0 {
		return err
	}

	h.Volumes, err = b.volumes(inputs)
	if err != nil {
		return err
	}
	h.Cuts, err = b.adaptiveCuts(ctx, inputs, settings)
	if err != nil {
		return err
	}

	h.Explain, err = b.mergeAndExplain(ctx, inputs, h.Cuts)
	if err != nil {
		return err
	}
	h.ExplainUnsplit, err = b.mergeAndExplain(ctx, inputs, nil)
	return err
}

// mergeAndExplain writes a sorted run, and returns the function that finds a reader's blocks in its indexes.
func (b *Builder) mergeAndExplain(ctx context.Context, inputs []segments.FileMeta, cuts []string) (Explain, error) {
	stores, err := b.merge(ctx, inputs, cuts)
	if err != nil {
		return nil, err
	}
	run, err := b.open(segments.Manifest{Files: stores})
	if err != nil {
		return nil, err
	}

	return func(ctx context.Context, name string) (cost Cost, err error) {
		filters, err := topic.ParseFilters(name)
		if err != nil {
			return cost, err
		}

		selection := topic.NewSelection(b.Topics, filters)
		err = run.Explain(selection, segments.TrimPoints{}, 0, run.End(), func(p segments.Plan) error {
			cost.Add(p.Decoded, p.Bytes.Estimate)
			return ctx.Err()
		})
		return cost, err
	}, nil
}
