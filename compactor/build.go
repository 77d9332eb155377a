package compactor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"chorale/retention"
	"chorale/segments"
	"chorale/segments/format"
)

// ErrImpossible marks a job that no node can build. It must be cancelled.
var ErrImpossible = errors.New("the compaction job cannot be built")

// Pace limits the speed of a build. It blocks until the build may read or write this many bytes. An error ends the build.
type Pace func(ctx context.Context, bytes int64) error

// Ranges returns the ranges of a manifest for Choose. The missing files are those that this node doesn't have.
func Ranges(m segments.Manifest, missing ...segments.FileMeta) []Range {
	incomplete := map[uint64]bool{}
	for _, f := range missing {
		incomplete[f.First] = true
	}
	var out []Range
	var end int64
	for _, r := range m.Ranges() {
		f := r.Files[0]
		x := Range{Level: int(f.Level), Messages: r.Last - r.First + 1, Span: f.LastTime - f.FirstTime, Falls: f.FirstTime < end}
		x.Missing, end = incomplete[r.First], f.LastTime
		for _, f := range r.Files {
			x.Bytes += f.Bytes
			x.Files = append(x.Files, f.Hash)
		}
		out = append(out, x)
	}
	return out
}

// Build writes and syncs the files of a job, and returns their descriptions for the manifest edit. The files depend only on
// the job, the trim points and the messages, so all nodes build the same files. Build leaves out deleted messages. It always
// keeps the last message of the range, so that each range has at least one file. jobIndex is the job's log index.
//
// After an interruption, call Build again: it doesn't rewrite finished files. Only one build per history may run at a time.
// segments.ErrNotHere and segments.ErrCorrupt mean that an input must be repaired first. Other possible errors are
// ErrImpossible, disk errors, and errors from ctx or the pace callback.
func Build(ctx context.Context, history *segments.History, jobIndex uint64, job segments.Job, points *retention.TrimPoints, pace Pace) ([]segments.FileMeta, error) {
	inputs, err := inputsOf(history.Manifest(), job)
	if err != nil {
		return nil, err
	}
	return history.Merge(segments.MergeOptions{
		Job: jobIndex, Inputs: inputs, TrimPoint: points.OfTopic,
		Split: func(topics []format.TopicVolume) (int, func(uint32) int) { return assign(topics, int(job.Stores)) },
		Pace:  func(bytes int64) error { return pace(ctx, bytes) },
	})
}

// inputsOf finds the inputs of a job in the manifest.
func inputsOf(m segments.Manifest, job segments.Job) ([]segments.FileMeta, error) {
	if !m.Fits(job) || job.Stores == 0 {
		return nil, fmt.Errorf("%w: %d inputs and %d stores; the manifest has other files", ErrImpossible, len(job.Inputs), job.Stores)
	}
	start := slices.IndexFunc(m.Files, func(f segments.FileMeta) bool { return f.Hash == job.Inputs[0] })
	inputs := m.Files[start:][:len(job.Inputs)]
	for i, f := range inputs[1:] {
		if before := inputs[i]; f.First > before.First && f.FirstTime < before.LastTime {
			return nil, fmt.Errorf("%w: message %d has an earlier time than the one before it", ErrImpossible, f.First)
		}
	}
	return inputs, nil
}

// assign divides the topics, which must be in tree order, among stores. budget is the maximum number of stores. The returned
// function storeOf must be called only with the IDs of the given topics.
func assign(volumes []format.TopicVolume, budget int) (stores int, storeOf func(id uint32) int) {
	in := make([]Volume, len(volumes))
	highest := uint32(0)
	for i, v := range volumes {
		in[i] = Volume{Topic: v.Name, Bytes: v.Bytes, Messages: v.Messages}
		highest = max(highest, v.ID)
	}
	split := Adaptive(NewTree(in), budget)
	stores, of := split.Stores, make([]int32, highest+1)
	for i, v := range volumes {
		of[v.ID] = split.StoreOf[i]
	}
	return stores, func(id uint32) int { return int(of[id]) }
}
