package leader

import (
	"context"
	"errors"
	"time"

	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/replica/compaction"
	"chorale/node/replica/leader/expiry"
	"chorale/node/status/failure"
	"chorale/raftfsm"
	"chorale/segments"
)

// This file is the leader's part in compaction. The leader commits a job, which names the files to merge. Every node
// then builds the resulting stores by itself. When a majority has the same stores, the leader commits the edit of the
// manifest that replaces the inputs. While a long job is active, one short merge at a time can overtake it.

const (
	// idleAfter is how long no job must have been active before the leader proposes an optional merge. A bulk load never
	// leaves such a pause, so its messages are merged once when it ends, instead of again and again.
	idleAfter = 5 * time.Second
	// majorityWait is how long the leader waits for a majority to build a job, before it looks for other work.
	majorityWait = time.Second
)

// directCompaction drops fully expired stores, proposes jobs, and adds a job's stores to the manifest
// when a majority has built them. It also takes over a job that an earlier leader started.
func (d *Duties) directCompaction(ctx context.Context) {
	chooser := expiry.NewChooser(d.State, d.History)
	lastBusy := time.Now()
	for ctx.Err() == nil {
		jobs, jobsChanged := d.State.Jobs()
		buildsChanged, filesChanged := d.Builds.Changed(), d.History.Changed()
		if empty := chooser.Empty(jobs); len(empty) > 0 && d.dropFiles(ctx, empty) {
			continue
		}

		untilIdle := idleAfter - time.Since(lastBusy)
		err := d.advanceJobs(ctx, chooser, jobs, untilIdle <= 0)
		if errors.Is(err, errNothingToDo) {
			pause := expiry.ChooseEvery
			if untilIdle > 0 {
				pause = untilIdle
			}
			select {
			case <-jobsChanged:
			case <-buildsChanged:
			case <-filesChanged:
			case <-time.After(pause):
			case <-ctx.Done():
			}
		} else if err != nil {
			wait.Sleep(ctx, retryWait)
		}

		if len(jobs) > 0 {
			lastBusy = time.Now()
		}
	}
}

// advanceJobs cancels a job whose inputs must be copied first, or finishes the newest job, or else proposes another.
// errNothingToDo means that it waits for a change on this node.
func (d *Duties) advanceJobs(ctx context.Context, chooser *expiry.Chooser, jobs raftfsm.Jobs, idle bool) error {
	for _, job := range jobs {
		if cause := d.Limits.CheckInputs(job.Job); cause != nil {
			d.Log.Info("postponing a compaction job", "job", job.Index, "cause", cause)
			return d.Propose(ctx, raftfsm.CancelJob{Index: job.Index})
		}
	}

	job := jobs.Newest()
	result := d.Builds.Result(job.Index)
	if isBuiltHere := job.Index != 0 && result.Job == job.Index; !isBuiltHere {
		return d.proposeJob(ctx, chooser, jobs, idle)
	}

	if err := d.finishJob(ctx, job, result); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}

	// The followers are slower, and may need minutes more.
	if err := d.proposeJob(ctx, chooser, jobs, idle); !errors.Is(err, errNothingToDo) {
		return err
	}
	return nil
}

var (
	errNothingToDo = errors.New("no compaction job is due")
	errMinority    = errors.New("a majority of the voters failed, or built files that differ from the leader's")
)

// dropFiles removes fully expired stores from the manifest, and reports whether it succeeded.
func (d *Duties) dropFiles(ctx context.Context, files []segments.Hash) bool {
	if err := d.Propose(ctx, raftfsm.DropFiles{Files: files}); err != nil {
		d.Log.Debug("stores without messages were not deleted", "error", err)
		return false
	}
	d.Log.Info("deleted stores without messages", "stores", len(files))
	return true
}

// proposeJob commits the next job. It returns errNothingToDo if none is due, or the disk has no space to spare.
func (d *Duties) proposeJob(ctx context.Context, chooser *expiry.Chooser, active raftfsm.Jobs, idle bool) error {
	if !d.Limits.Enabled || len(active) > 1 || d.Space.Spare() != nil {
		return errNothingToDo
	}

	job, due, err := chooser.Next(ctx, d.Limits.Ranges(), d.Limits.ForNextJob(), active.Newest(), idle)
	if err != nil {
		d.Log.Debug("a compaction job can't be planned yet", "error", err)
	}
	if !due || d.Limits.CheckInputs(job) != nil { // different voters may lack different inputs
		return errNothingToDo
	}

	err = d.Propose(ctx, job)
	if err != nil {
		d.Log.Debug("a compaction job was not accepted", "error", err)
	}
	return err
}

// finishJob puts the stores of a job into the manifest when a majority has built them. If that isn't possible,
// it cancels the job. It returns context.DeadlineExceeded if the majority isn't done yet.
func (d *Duties) finishJob(ctx context.Context, job raftfsm.ActiveJob, built compaction.Result) error {
	cause := built.Failed
	if cause == nil {
		// The majority may never come, for example if retention ends the job. So return from time to time.
		waiting, cancel := context.WithTimeout(ctx, majorityWait)
		defer cancel()

		// sum covers the bytes of the stores, and content ignores their compression. CountJob is 1 for a node that has the
		// stores, -1 for one that has failed or built other content, and otherwise 0. n is the result for a majority.
		sum, content := built.Sum(), built.Content()
		has := func(h voters.Health) int { return h.CountJob(job.Index, sum, content) }
		err := d.Voters.WithMajority(waiting, has, func(n int) error {
			if n < 0 {
				cause = errMinority
				return nil
			}
			err := d.Propose(ctx, d.History.Manifest().Replace(job.Index, job.Inputs, built.Files))
			if failure.IsRejection(err) {
				cause = err
				return nil
			}
			return err
		})
		if err != nil || cause == nil || errors.Is(cause, raftfsm.ErrJobOver) {
			return err
		}
	}

	d.Limits.NoteFailed(job.Job)
	d.Log.Error("canceling a compaction job", "job", job.Index, "cause", cause)
	if err := d.Propose(ctx, raftfsm.CancelJob{Index: job.Index}); err != nil && !failure.IsRejection(err) {
		return err
	}
	wait.Sleep(ctx, compaction.FailurePause)
	return nil
}

// backlogCheck is how often the leader counts the ranges that wait for compaction.
const backlogCheck = 500 * time.Millisecond

// watchBacklog keeps the backlog in d.Pressure up to date. The backpressure on publishers depends on it.
func (d *Duties) watchBacklog(ctx context.Context) {
	d.Pressure.Backlog.Store(0) // the previous leader's value
	defer d.Pressure.Backlog.Store(0)
	for d.Limits.Enabled && wait.Sleep(ctx, backlogCheck) {
		ranges, _ := d.Limits.Backlog()
		d.Pressure.Backlog.Store(int64(ranges))
	}
}
