package replica

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/leader/expiry"
	"chorale/raftfsm"
	"chorale/segments"
)

// cancelWait is how long a leader waits after canceling a job. Without a pause, it would propose the same job at once. A
// node waits as long before it repeats a job that has failed.
const cancelWait = 10 * time.Second

// repairWait is how long a job waits for a missing input file. After that, the job fails, so that compaction can continue
// with other ranges.
const repairWait = time.Minute

// repairRetry is how often a waiting job tries again. The job polls, because nothing tells it when the object store is back.
const repairRetry = 2 * time.Second

// A job writes one store at a time for every processorsPerStore processors. The others are left to publishers and readers.
const processorsPerStore = 4

// builds is the record of this node's running compaction job and its latest result. It is safe for concurrent use.
type builds struct {
	mu          sync.Mutex
	first, last uint64 // the range that is being built; both are 0 if no job runs
	inputs      []segments.Hash
	result      buildResult
	changed     chan struct{} // closed at the next change
}

// buildResult is the result of the newest job that this node has finished.
type buildResult struct {
	Job    uint64 // log index of the job, or 0
	Files  []segments.FileMeta
	Failed error // why the job failed on this node
}

// Sum returns a hash over all output files, or zero if the job failed.
func (b buildResult) Sum() (sum segments.Hash) {
	if b.Failed != nil {
		return sum
	}
	h := sha256.New()
	for _, f := range b.Files {
		_, _ = h.Write(f.Hash[:])
	}
	return segments.Hash(h.Sum(nil))
}

func newBuilds() *builds { return &builds{changed: make(chan struct{})} }

func (b *builds) change(edit func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	edit()
	close(b.changed)
	b.changed = make(chan struct{})
}

func (b *builds) setRange(first, last uint64, inputs []segments.Hash) {
	b.change(func() { b.first, b.last, b.inputs = first, last, inputs })
}

func (b *builds) setResult(r buildResult) { b.change(func() { b.result = r }) }

// newest returns the newest result, and a channel that is closed at the next change.
func (b *builds) newest() (buildResult, <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.result, b.changed
}

// Makes implements files.Builds.
func (b *builds) Makes(m segments.FileMeta) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return m.First == b.first && m.Last == b.last && !slices.Contains(b.inputs, m.Hash)
}

// Changed implements files.Builds.
func (b *builds) Changed() <-chan struct{} {
	_, changed := b.newest()
	return changed
}

// compact runs each compaction job that becomes active, and deletes leftover files of earlier jobs. It repeats a failed job
// for as long as the job is active: if another voter is down, the leader waits for this node.
func (r *Replica) compact(ctx context.Context) error {
	if !wait.For(ctx, r.mayFree.Done()) {
		return nil
	}
	if job, _ := r.fsm.Job(); !r.CaughtUp() {
		if err := r.deleteLeftovers(job); err != nil {
			return err
		}
	}
	wait.For(ctx, r.caughtUp.Done())
	var retry <-chan time.Time
	for again := false; ctx.Err() == nil; {
		changed := r.history.Changed()
		job, over := r.fsm.Job()
		if err := r.deleteLeftovers(job); err != nil {
			return err
		}
		if done, _ := r.builds.newest(); job.Index != 0 && (job.Index != done.Job || again && done.Failed != nil) {
			if err := r.build(ctx, job, over); err != nil {
				return fmt.Errorf("compaction job %d: %w", job.Index, err)
			}
			again, retry = false, time.After(cancelWait)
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
func (r *Replica) deleteLeftovers(job raftfsm.ActiveJob) error {
	if err := r.history.DeleteUnneeded(compactor.Outputs(r.history.Manifest(), job.Inputs)); err != nil {
		return fmt.Errorf("delete files of earlier compaction jobs: %w", err)
	}
	return nil
}

// build writes a job's stores (its output files), and stops early if the job is canceled. If faster nodes complete the job
// first, this node keeps building, because that is cheaper than copying their stores. Until it is done, it serves readers
// from the input files.
func (r *Replica) build(ctx context.Context, job raftfsm.ActiveJob, over <-chan struct{}) error {
	first, last := compactor.Outputs(r.history.Manifest(), job.Inputs)
	r.log.Debug("compaction job started", "job", job.Index, "first", first, "last", last)
	r.builds.setRange(first, last, job.Inputs)
	defer r.builds.setRange(0, 0, nil)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-over:
			if !r.hasStores(first, last) {
				cancel()
			}
		case <-ctx.Done():
		}
	}()
	var late <-chan time.Time
	for {
		if done, err := r.tryBuild(ctx, job, over); done || err != nil {
			return err
		}
		if late == nil {
			late = time.After(repairWait)
		}
		select {
		case <-time.After(repairRetry):
		case <-late:
			r.builds.setResult(buildResult{Job: job.Index, Failed: segments.ErrNotHere})
			return nil
		case <-over:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// hasStores reports whether the manifest has stores of exactly this range.
func (r *Replica) hasStores(first, last uint64) bool {
	for _, x := range r.history.Manifest().Ranges() {
		if x.First == first && x.Last == last {
			return x.Files[0].Tier > 0
		}
	}
	return false
}

// tryBuild makes one attempt at a job and records the result. It returns false if an input must be repaired first.
// An error means that the disk failed.
func (r *Replica) tryBuild(ctx context.Context, job raftfsm.ActiveJob, over <-chan struct{}) (done bool, err error) {
	begin := time.Now()
	backlog, _ := r.Backlog()
	throttle := compactor.NewThrottle(r.settings.CompactRate, r.settings.Compaction, backlog, r.history.Manifest)
	work := compactor.Work{Parallel: max(runtime.GOMAXPROCS(0)/processorsPerStore, 1)}
	work.Pace = func(ctx context.Context, bytes int64) error {
		if err := r.space.Spare(); err != nil {
			return err
		}
		return throttle.Wait(ctx, bytes)
	}
	stores, err := compactor.Build(ctx, r.history, job.Index, job.Job, job.TrimPoints, work)
	switch {
	case ctx.Err() != nil:
	case err == nil:
		r.log.Info("compaction job done", "job", job.Index, "inputs", len(job.Inputs), "stores", len(stores), "took", time.Since(begin).Round(time.Millisecond))
		r.builds.setResult(buildResult{Job: job.Index, Files: stores})
	case errors.Is(err, compactor.ErrImpossible) && wait.Closed(over): // other nodes were faster
	case errors.Is(err, compactor.ErrImpossible), errors.Is(err, syscall.ENOSPC), disk.IsShortage(err):
		r.log.Error("compaction job failed", "job", job.Index, "error", err)
		r.builds.setResult(buildResult{Job: job.Index, Failed: err})
	case errors.Is(err, segments.ErrNotHere), errors.Is(err, segments.ErrCorrupt):
		r.log.Warn("compaction job is waiting until an input is written or repaired", "job", job.Index, "error", err)
		return false, nil
	default:
		return false, err
	}
	return true, nil
}

// directCompaction runs on the leader. It drops fully expired stores, proposes jobs, and adds a job's stores to the manifest
// when a majority has built them. It also takes over a job that an earlier leader started.
func (r *Replica) directCompaction(ctx context.Context) {
	chooser := expiry.NewChooser(r.fsm.FSM, r.history)
	for {
		job, jobChanged := r.fsm.Job()
		result, buildsChanged := r.builds.newest()
		filesChanged := r.history.Changed()
		if empty := chooser.Empty(job); len(empty) > 0 && r.dropFiles(ctx, empty) {
			continue
		}
		var err error
		switch {
		case job.Index != 0 && job.Index == result.Job:
			err = r.finishJob(ctx, job, result)
		case job.Index == 0 && r.settings.Compact:
			err = r.proposeJob(ctx, chooser)
		default:
			err = errNothingToDo
		}
		if errors.Is(err, errNothingToDo) {
			select {
			case <-jobChanged:
			case <-buildsChanged:
			case <-filesChanged:
			case <-time.After(expiry.ChooseEvery):
			case <-ctx.Done():
			}
		} else if err != nil {
			wait.Sleep(ctx, retryWait)
		}
		if ctx.Err() != nil {
			return
		}
	}
}

var (
	errNothingToDo = errors.New("no compaction job is due")
	errMinority    = errors.New("a majority of the voters failed, or built files that differ from the leader's")
)

// dropFiles removes fully expired stores from the manifest, and reports whether it succeeded.
func (r *Replica) dropFiles(ctx context.Context, files []segments.Hash) bool {
	result, err := r.raft.Commit(ctx, raftfsm.Encode(raftfsm.DropFiles{Files: files}))
	if err = cmp.Or(err, result.Err); err != nil {
		r.log.Debug("stores without messages were not deleted", "error", err)
		return false
	}
	r.log.Info("deleted stores without messages", "stores", len(files))
	return true
}

func (r *Replica) proposeJob(ctx context.Context, chooser *expiry.Chooser) error {
	if r.space.Spare() != nil {
		return errNothingToDo
	}
	job, due, err := chooser.Next(ctx, r.nextJobs())
	if err != nil {
		r.log.Debug("a compaction job can't be planned yet", "error", err)
	}
	if !due {
		return errNothingToDo
	}
	result, err := r.raft.Commit(ctx, raftfsm.Encode(job))
	if err = cmp.Or(err, result.Err); err != nil {
		r.log.Debug("a compaction job was not accepted", "error", err)
	}
	return err
}

// finishJob puts the stores of a job into the manifest when a majority has built them. If that isn't possible,
// it cancels the job.
func (r *Replica) finishJob(ctx context.Context, job raftfsm.ActiveJob, built buildResult) error {
	cause := built.Failed
	if cause == nil {
		// The majority may never come, for example if retention ends the job. So return from time to time.
		waiting, cancel := context.WithTimeout(ctx, expiry.ChooseEvery)
		defer cancel()
		has := func(h voters.Health) int { return h.CountJob(job.Index, built.Sum()) }
		err := r.voters.WithMajority(waiting, has, func(n int) error {
			if n < 0 {
				cause = errMinority
				return nil
			}
			result, err := r.raft.Commit(ctx, raftfsm.Encode(r.history.Manifest().Replace(job.Index, job.Inputs, built.Files)))
			cause = result.Err
			return err
		})
		if err != nil || cause == nil || errors.Is(cause, raftfsm.ErrJobOver) {
			return err
		}
	}
	r.failedJob.Store(&failedJob{inputBytes(r.history.Manifest(), job.Job), time.Now()})
	r.log.Error("canceling a compaction job", "job", job.Index, "cause", cause)
	if _, err := r.raft.Commit(ctx, raftfsm.Encode(raftfsm.CancelJob{Index: job.Index})); err != nil {
		return err
	}
	wait.Sleep(ctx, cancelWait)
	return nil
}
