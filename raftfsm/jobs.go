package raftfsm

import (
	"errors"
	"fmt"
	"slices"

	"chorale/retention"
	"chorale/segments"
)

// Errors of commands about compaction jobs.
var (
	// ErrJobActive is returned if another job is active.
	ErrJobActive = errors.New("another compaction job is active")
	// ErrJobInputs is returned for a job whose inputs are not whole neighbouring ranges of the manifest.
	ErrJobInputs = errors.New("the job's inputs are not whole neighbouring ranges of the manifest")
	// ErrJobEdit is returned for an edit that differs from its job.
	ErrJobEdit = errors.New("the edit differs from its compaction job")
	// ErrJobOver is returned for the edit or the cancellation of a job that isn't active.
	ErrJobOver = errors.New("the compaction job isn't active")
)

// ActiveJob is the compaction job that all nodes are building. There is at most one. It ends when its edit is
// applied, when it is cancelled, or when another edit removes one of its inputs. The zero value means that
// there is none.
type ActiveJob struct {
	Index uint64 // of the Raft entry that started it
	segments.Job
	// TrimPoints are those at that entry. They decide which messages are left out, so that all nodes build
	// the same files.
	TrimPoints *retention.TrimPoints
}

// CancelJob cancels the job that the Raft entry with this index started.
type CancelJob struct{ Index uint64 }

func (f *FSM) startJob(index uint64, j segments.Job) error {
	switch {
	case f.state.job.Index != 0:
		return fmt.Errorf("%w: the job from entry %d", ErrJobActive, f.state.job.Index)
	case !f.history.Manifest().Fits(j) || j.Stores == 0 || j.Stores > segments.MaxStores:
		return ErrJobInputs
	}
	f.setJob(ActiveJob{Index: index, Job: j, TrimPoints: f.state.subtrees.TrimPoints})
	return nil
}

func (f *FSM) cancelJob(_ uint64, c CancelJob) error {
	if c.Index == 0 || c.Index != f.state.job.Index {
		return fmt.Errorf("%w: %d", ErrJobOver, c.Index)
	}
	f.setJob(ActiveJob{})
	return nil
}

func (f *FSM) setJob(j ActiveJob) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.job = j
	close(f.jobChanged)
	f.jobChanged = make(chan struct{})
}

// Job returns the active compaction job. The channel is closed when it changes.
func (f *FSM) Job() (ActiveJob, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.job, f.jobChanged
}

// checkEdit refuses an edit that belongs to another job or that doesn't match its job.
func (j ActiveJob) checkEdit(e segments.Edit) error {
	switch {
	case e.Trims && (e.Job == 0 || j.TrimPoints == nil):
		return fmt.Errorf("%w: it deletes messages", ErrJobEdit)
	case e.Job == 0:
		return nil
	case e.Job != j.Index:
		return fmt.Errorf("%w: %d", ErrJobOver, e.Job)
	case !slices.Equal(e.Remove, j.Inputs) || len(e.Add) > int(j.Stores):
		return fmt.Errorf("%w: it replaces %d files with %d, but the job replaces %d with at most %d", ErrJobEdit, len(e.Remove), len(e.Add), len(j.Inputs), j.Stores)
	}
	return nil
}

func (f *FSM) applyEdit(_ uint64, e segments.Edit) error {
	if err := f.state.job.checkEdit(e); err != nil {
		return err
	}
	return f.changeFiles(e)
}

// changeFiles changes the manifest. The active job ends if it loses an input.
func (f *FSM) changeFiles(e segments.Edit) error {
	refused, mismatch := f.history.Install(e)
	if mismatch != nil && f.mismatch != nil {
		f.mismatch(mismatch)
	}
	if j := f.state.job; j.Index != 0 && !f.history.Manifest().Fits(j.Job) {
		f.setJob(ActiveJob{})
	}
	return refused
}
