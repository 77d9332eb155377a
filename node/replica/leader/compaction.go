package leader

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"chorale/compactor"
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
	// majorityWait is how long the leader waits for a majority to build a job, before it looks for other work.
	majorityWait = time.Second
	// retryWaitingJob is how often the leader looks whether a job that has to wait can start.
	retryWaitingJob = time.Second
)

// compactionTerm is what directCompaction remembers during one term.
type compactionTerm struct {
	expired     *expiry.Estimator
	rewroteLast bool // see compactor.State
	jobWaits    bool // the last decision had a reason why a job can't start
}

// directCompaction drops fully expired stores, proposes jobs, and adds a job's stores to the manifest
// when a majority has built them. It also takes over a job that an earlier leader started.
func (d *Duties) directCompaction(ctx context.Context) {
	defer d.rewriteWaitReason.Store(nil)

	term := &compactionTerm{expired: expiry.NewEstimator(d.State, d.History)}
	for ctx.Err() == nil {
		jobs, jobsChanged := d.State.Jobs()
		buildsChanged, filesChanged := d.Builds.Changed(), d.History.Changed()
		if empty := term.expired.Empty(jobs); len(empty) > 0 && d.dropFiles(ctx, empty) {
			continue
		}

		err := d.advanceJobs(ctx, term, jobs)
		if errors.Is(err, errNothingToDo) {
			// Free space, the members' copies and the pause after a failure change without a notice.
			pause := expiry.PollEvery
			if term.jobWaits {
				pause = retryWaitingJob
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
	}
}

// advanceJobs cancels a job whose inputs must be copied first, or finishes the newest job, or else proposes another.
// errNothingToDo means that it waits for a change on this node.
func (d *Duties) advanceJobs(ctx context.Context, term *compactionTerm, jobs raftfsm.Jobs) error {
	for _, job := range jobs {
		if cause := d.Planner.CheckInputs(job.Job); cause != nil {
			d.Log.Info("postponing a compaction job", "job", job.Index, "cause", cause)
			return d.Propose(ctx, raftfsm.CancelJob{Index: job.Index})
		}
	}

	job := jobs.Newest()
	result := d.Builds.Result(job.Index)
	if isBuiltHere := result.Job != 0; !isBuiltHere {
		return d.proposeJob(ctx, term, jobs)
	}

	if err := d.finishJob(ctx, job, result); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}

	// The followers are slower, and may need minutes more.
	if err := d.proposeJob(ctx, term, jobs); !errors.Is(err, errNothingToDo) {
		return err
	}
	return nil
}

var (
	errNothingToDo = errors.New("no compaction job is due")
	errMinority    = errors.New("a majority of the voters failed, had a full disk, or built other files than the leader")
	errNoSpace     = errors.New("a majority of the voters has no disk space for the merge")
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

// proposeJob commits the job that compactor.Plan chooses. It returns errNothingToDo if there is none.
func (d *Duties) proposeJob(ctx context.Context, term *compactionTerm, active raftfsm.Jobs) error {
	if !d.Planner.Enabled {
		return errNothingToDo
	}

	s := d.Planner.State(d.History.Manifest(), active)
	s.RewroteLast = term.rewroteLast
	term.expired.Estimate(s.Ranges)
	decision := compactor.Plan(s)
	if len(active) == 0 { // the planner considers rewrites only then
		d.rewriteWaitReason.Store(&decision.RewriteWaitReason)
	}
	term.jobWaits = decision.Pressure.WaitReason != "" || decision.RewriteWaitReason != ""
	if decision.Next.Len() == 0 {
		return errNothingToDo
	}

	job, err := d.prepareJob(ctx, s.Ranges, decision.Next)
	if err != nil {
		return err
	}

	job.GatherBytes, job.Overtakes = s.GatherBytes, active.Newest().Index
	if err := d.Propose(ctx, job); err != nil {
		d.Log.Debug("a compaction job was not accepted", "error", err)
		return err
	}
	if overtakes := len(active) > 0; !overtakes { // a small merge must not use up the turn of the large ones
		term.rewroteLast = decision.Next.Len() == 1
	}
	return nil
}

// prepareJob returns the job for a task. After a failure, the planner passes over the task for a while, and reports
// the cause. Otherwise it would choose the same task again and again, and never reach the others.
func (d *Duties) prepareJob(ctx context.Context, ranges []compactor.Range, task compactor.Task) (segments.Job, error) {
	begin, subtrees := time.Now(), d.State.Subtrees()
	r := compactor.Retention{Rules: subtrees.PlainRules(), TrimPoints: subtrees.TrimPoints, Topics: d.State.Topics()}
	job, err := compactor.NewJob(ctx, d.History, ranges, task, r)
	if err == nil {
		err = d.Planner.CheckInputs(job) // different voters may lack different inputs
	}
	if err == nil || ctx.Err() != nil {
		return job, err
	}

	// The planner sees by itself that an input is lost, or that retention has just deleted the oldest one.
	inputs := task.Files(ranges)
	seqs := segments.Seqs{First: inputs[0].First, Last: inputs[len(inputs)-1].Last}
	isLost := slices.ContainsFunc(d.History.Unusable(), func(f segments.FileMeta) bool { return f.Seqs().Overlaps(seqs) })
	isDeleted := d.History.Manifest().Index(inputs[0]) < 0
	if !isLost && !isDeleted {
		d.Log.Warn("a compaction job can't be prepared", "error", err)
		d.Planner.NoteFailed(seqs, err, time.Since(begin))
	}
	return segments.Job{}, err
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
		isMerge := d.isMerge(job)
		has := func(h voters.Health) int {
			n := h.CountJob(job.Index, sum, content)
			if n == 0 && isMerge && h.Disk.Low {
				// It has no space for a merge, and may be too full to store the job's entry, so that it never reports a
				// failure. Only a rewrite can then free its disk, and none starts while this job is active.
				return -1
			}
			return n
		}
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
		if errors.Is(err, context.DeadlineExceeded) && d.blocksRewrites(job) {
			cause, err = errNoSpace, nil
		}
		if err != nil || cause == nil || errors.Is(cause, raftfsm.ErrJobOver) {
			return err
		}
	}

	d.Planner.NoteFailed(d.History.Manifest().SeqsOf(job.Job), cause, built.Took)
	d.Log.Error("canceling a compaction job", "job", job.Index, "cause", cause)
	if err := d.Propose(ctx, raftfsm.CancelJob{Index: job.Index}); err != nil && !failure.IsRejection(err) {
		return err
	}
	return nil
}

// blocksRewrites reports whether a job is a merge that waits for a majority while the disks are full. No rewrite starts
// while a job is active, but only a rewrite can free the space that the merge needs.
//
// For example, one follower has failed for lack of space, and the other is down. No majority then ever succeeds or
// fails, so publishing would stay stopped.
func (d *Duties) blocksRewrites(job raftfsm.ActiveJob) bool {
	return d.isMerge(job) && d.FullDisks() != nil
}

func (d *Duties) isMerge(job raftfsm.ActiveJob) bool {
	m := d.History.Manifest()
	return compaction.IsMerge(m, m.SeqsOf(job.Job))
}

// backlogCheck is how often the leader counts the ranges that wait for compaction.
const backlogCheck = 500 * time.Millisecond

// watchBacklog keeps d.Pressure up to date. It has its own goroutine, because directCompaction can be busy for seconds.
func (d *Duties) watchBacklog(ctx context.Context) {
	d.Pressure.Set(compactor.Pressure{}) // drop the previous leader's decision
	defer d.Pressure.Set(compactor.Pressure{})
	for d.Planner.Enabled && wait.Sleep(ctx, backlogCheck) {
		pressure := d.Planner.Decide().Pressure
		if rewrite := d.rewriteWaitReason.Load(); rewrite != nil && *rewrite != "" {
			pressure.WaitReason = strings.TrimPrefix(pressure.WaitReason+". Also, "+*rewrite, ". Also, ")
		}
		d.Pressure.Set(pressure)
	}
}
