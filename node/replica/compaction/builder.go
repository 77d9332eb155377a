// Package compaction is the part of compaction that runs on every node. A Builder writes the stores of each job that
// the log announces, Limits decide how large jobs may be, and Pressure slows down publishers if jobs fall behind.
// Package compactor has the algorithms, and package leader proposes the jobs.
package compaction

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"syscall"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/node/admission"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
)

// FailurePause is how long a leader waits after canceling a job. Without a pause, it would propose the same job at
// once. A node waits as long before it repeats a job that has failed.
const FailurePause = 10 * time.Second

// repairWait is how long a job waits for a missing input file. After that, the job fails, so that compaction can
// continue with other ranges.
const repairWait = time.Minute

// repairRetry is how often a waiting job tries again. The job polls, because nothing tells it when the object store is
// back.
const repairRetry = 2 * time.Second

// A job writes one store at a time for every processorsPerStore processors. The others are left to publishers and
// readers.
const processorsPerStore = 4

// Builder runs compaction jobs on this node. Set all fields, and call Run.
type Builder struct {
	State   *raftfsm.FSM
	History *segments.History
	Space   *disk.SpaceMonitor
	Limits  *Limits
	// Builds records the running job and the results.
	Builds *Builds
	// Rate limits the bytes per second that a job copies, unless compaction has fallen behind.
	Rate int64
	// Admission lets other work go first, unless compaction has fallen behind. Then publishers would soon have to wait.
	Admission *admission.Queue
	// MayFree is closed when the node may delete leftover files. CaughtUp is closed when it may run jobs.
	MayFree, CaughtUp <-chan struct{}
	Log               hclog.Logger
}

// Run runs each compaction job that becomes active, and deletes leftover files of earlier jobs. It repeats a failed job
// for as long as the job is active: if another voter is down, the leader waits for this node.
//
// A job is identified by its Raft index, and 0 means none. State.Job also returns a channel (over) that is closed when
// the active job changes. Run records each result in Builds, from which the leader learns whether a majority agrees.
func (b *Builder) Run(ctx context.Context) error {
	if !wait.For(ctx, b.MayFree) {
		return nil
	}

	// A node with a full disk may need the space of the leftovers to catch up.
	if job, _ := b.State.Job(); !wait.Closed(b.CaughtUp) {
		if err := b.deleteLeftovers(job); err != nil {
			return err
		}
	}
	wait.For(ctx, b.CaughtUp)

	var retry <-chan time.Time
	for again := false; ctx.Err() == nil; {
		changed := b.History.Changed()
		job, over := b.State.Job()
		if err := b.deleteLeftovers(job); err != nil {
			return err
		}

		done, _ := b.Builds.Newest()
		isNew := job.Index != done.Job
		retryDue := again && done.Failed != nil
		if job.Index != 0 && (isNew || retryDue) {
			if err := b.build(ctx, job, over); err != nil {
				return fmt.Errorf("compaction job %d: %w", job.Index, err)
			}
			again = false
			retry = time.After(FailurePause)
			continue
		}

		select {
		case <-retry:
			again = true
		case <-over:
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// deleteLeftovers deletes the files that neither the manifest nor the active job needs.
func (b *Builder) deleteLeftovers(job raftfsm.ActiveJob) error {
	if err := b.History.DeleteUnneeded(compactor.Outputs(b.History.Manifest(), job.Inputs)); err != nil {
		return fmt.Errorf("delete files of earlier compaction jobs: %w", err)
	}
	return nil
}

// build writes a job's stores (its output files), and stops early if the job is canceled. If faster nodes complete the
// job first, this node keeps building, because that is cheaper than copying their stores. Until it is done, it serves
// readers from the input files.
func (b *Builder) build(ctx context.Context, job raftfsm.ActiveJob, over <-chan struct{}) error {
	first, last := compactor.Outputs(b.History.Manifest(), job.Inputs)
	b.Log.Debug("compaction job started", "job", job.Index, "first", first, "last", last)
	b.Builds.setRange(first, last, job.Inputs)
	defer b.Builds.setRange(0, 0, nil)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-over:
			if !b.hasStores(first, last) {
				cancel()
			}
		case <-ctx.Done():
		}
	}()

	// Try again while an input is missing, for up to repairWait.
	var late <-chan time.Time
	for {
		if done, err := b.tryBuild(ctx, job, over); done || err != nil {
			return err
		}
		if late == nil {
			late = time.After(repairWait)
		}
		select {
		case <-time.After(repairRetry):
		case <-late:
			b.Builds.SetResult(Result{Job: job.Index, Failed: segments.ErrNotHere})
			return nil
		case <-over:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// hasStores reports whether the manifest has stores of exactly this range. When a job is over, that tells whether it
// was completed or canceled. Files of tier 0 are segments.
func (b *Builder) hasStores(first, last uint64) bool {
	for _, x := range b.History.Manifest().Ranges() {
		if x.First == first && x.Last == last {
			return x.Files[0].Tier > 0
		}
	}
	return false
}

// tryBuild makes one attempt at a job and records the result. It returns false if an input must be repaired first.
// An error means that the disk failed.
func (b *Builder) tryBuild(ctx context.Context, job raftfsm.ActiveJob, over <-chan struct{}) (done bool, err error) {
	begin := time.Now()
	backlog, _ := b.Limits.Backlog()
	throttle := compactor.NewThrottle(b.Rate, b.Limits.Settings, backlog, b.History.Manifest)
	work := compactor.Work{Parallel: max(runtime.GOMAXPROCS(0)/processorsPerStore, 1)}
	yield := b.Admission.InBackground(ctx)
	work.Pace = func(ctx context.Context, bytes int64) error {
		if err := b.Space.Spare(); err != nil {
			return err
		}
		if !throttle.Behind() {
			yield()
		}
		return throttle.Wait(ctx, bytes)
	}

	stores, err := compactor.Build(ctx, b.History, job.Index, job.Job, job.TrimPoint(), work)
	switch {
	case ctx.Err() != nil:
	case err == nil:
		b.Log.Info("compaction job done", "job", job.Index, "inputs", len(job.Inputs), "stores", len(stores),
			"took", time.Since(begin).Round(time.Millisecond))
		b.Builds.SetResult(Result{Job: job.Index, Files: stores})
	case errors.Is(err, compactor.ErrImpossible) && wait.Closed(over): // other nodes were faster
	case errors.Is(err, compactor.ErrImpossible), errors.Is(err, syscall.ENOSPC), disk.IsShortage(err):
		b.Log.Error("compaction job failed", "job", job.Index, "error", err)
		b.Builds.SetResult(Result{Job: job.Index, Failed: err})
	case errors.Is(err, segments.ErrNotHere), errors.Is(err, segments.ErrCorrupt):
		b.Log.Warn("compaction job is waiting until an input is written or repaired", "job", job.Index, "error", err)
		return false, nil
	default:
		return false, err
	}
	return true, nil
}
