package compactor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file turns a choice of ranges into files. The leader calls NewJob, which lists the input files, and the
// cuts, which are the topics at which the new stores begin. The job goes through the Raft log, and each node then calls
// Build on its own copies of the inputs.

// ErrImpossible marks a job that no node can build. It must be cancelled.
var ErrImpossible = errors.New("the compaction job cannot be built")

// Pace limits the speed of a build. It blocks until the build may read or write this many bytes. An error ends the
// build.
type Pace func(ctx context.Context, bytes int64) error

// NewJob returns the job for a task. It reads the topic indexes of the inputs, and splits the topics with unexpired
// messages. It keeps the subtrees of retention rules apart, so that their stores can be dropped when they have expired.
//
// The error is that of ctx or of History.Volumes.
func NewJob(ctx context.Context, history *segments.History, ranges []Range, t Task, r Retention) (segments.Job, error) {
	inputs := t.Files(ranges)
	if rewritesRun := t.Len() == 1 && inputs[0].Tier > 0; rewritesRun {
		return Rewrite(inputs, t.Only), nil
	}

	var apart []string
	for _, rule := range r.Rules {
		apart = append(apart, rule.Filter)
	}

	s := NewSplitter(t.Stores, apart)
	n := 0
	trimPoint := r.TrimPoints.InFile(r.Topics)
	for v, err := range history.Volumes(inputs) {
		n++
		if n%4096 == 0 && err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return segments.Job{}, err
		}
		if v.Last >= trimPoint(v.ID, v.Name) {
			s.Add(v.Name, v.Bytes)
		}
	}

	return segments.Job{Inputs: hashesOf(inputs), Cuts: s.Cuts()}, nil
}

// Rewrite returns the job that removes the expired and deleted messages from the files of one range. It keeps the
// split, so that the other stores stay as they are. So do those that aren't listed in only, unless that is empty.
func Rewrite(files []segments.FileMeta, only []segments.Hash) segments.Job {
	job := segments.Job{Inputs: hashesOf(files), Only: only}
	for _, f := range files[1:] {
		job.Cuts = append(job.Cuts, f.FirstTopic)
	}
	return job
}

func hashesOf(files []segments.FileMeta) (hashes []segments.Hash) {
	for _, f := range files {
		hashes = append(hashes, f.Hash)
	}
	return hashes
}

// Retention is what NewJob needs to know about the retention of subtrees. The zero value means that there is none.
type Retention struct {
	Rules      []retention.Rule
	TrimPoints *retention.TrimPoints
	Topics     *topic.View // shows which topics of the input files have been forgotten; nil means none
}

// Work says how fast a node builds a job.
type Work struct {
	Pace     Pace
	Allocate func(bytes int64) error // see segments.MergeOptions
	Yield    func()                  // see segments.MergeOptions
	Parallel int                     // see segments.MergeOptions
}

// Build writes and syncs the files of a job, and returns their descriptions for the manifest edit. Their content
// depends only on the job, the trim points and the messages, so all nodes agree on it. Build leaves out expired and
// deleted messages: trimPoint returns the first seq to keep of each topic. jobIndex is the job's log index.
//
// Build waits through an outage of the object store. If that lasts too long, see segments.IsOutage.
//
// After an interruption, call Build again: it doesn't rewrite finished files. Builds with common seqs must not run at
// the same time. segments.ErrNotHere and segments.ErrCorrupt mean that an input must be repaired first. Other possible
// errors are ErrImpossible, disk errors, and errors from ctx or the pace callback.
func Build(
	ctx context.Context, history *segments.History, jobIndex uint64, job segments.Job,
	trimPoint func(id uint32, name string) uint64, w Work,
) ([]segments.FileMeta, error) {
	inputs, err := inputsOf(history.Manifest(), job)
	if err != nil {
		return nil, err
	}

	return history.Merge(segments.MergeOptions{
		Job: jobIndex, Inputs: inputs, Cuts: job.Cuts, Only: job.Only, GatherBytes: job.GatherBytes,
		TrimPoint: trimPoint, Parallel: w.Parallel, Yield: w.Yield, Allocate: w.Allocate, Context: ctx,
		Pace: func(bytes int64) error { return w.Pace(ctx, bytes) },
	})
}

// inputsOf finds the inputs of a job in the manifest.
func inputsOf(m segments.Manifest, job segments.Job) ([]segments.FileMeta, error) {
	if !m.Fits(job) {
		return nil, fmt.Errorf("%w: %d inputs and %d stores; the manifest has other files",
			ErrImpossible, len(job.Inputs), job.Stores())
	}

	start := slices.IndexFunc(m.Files, func(f segments.FileMeta) bool { return f.Hash == job.Inputs[0] })
	inputs := m.Files[start:][:len(job.Inputs)]

	// Times must ascend within a file, so a merge can't span a point at which the clock was set back.
	for i, f := range inputs[1:] {
		if before := inputs[i]; f.First > before.First && f.FirstTime < before.LastTime {
			return nil, fmt.Errorf("%w: message %d has an earlier time than the one before it", ErrImpossible, f.First)
		}
	}
	return inputs, nil
}
