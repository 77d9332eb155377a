package raftfsm

import (
	"errors"
	"fmt"
	"slices"

	"chorale/internal/retention"
	"chorale/segments"
)

// Errors of commands about compaction jobs.
var (
	// ErrJobActive is returned if another job is active.
	ErrJobActive = errors.New("another compaction job is active")
	// ErrJobInputs is returned if a job's inputs are not exactly the files of adjacent ranges in the manifest, or
	// its cuts are not topics in tree order.
	ErrJobInputs = errors.New(
		"the job's inputs are not whole neighbouring ranges of the manifest, or its cuts are invalid")
	// ErrJobEdit is returned for a manifest edit that doesn't match its compaction job.
	ErrJobEdit = errors.New("the edit differs from its compaction job")
	// ErrJobOver is returned if a manifest edit or a CancelJob refers to a job that isn't active.
	ErrJobOver = errors.New("the compaction job isn't active")
)

// ActiveJob is the compaction job that all nodes are working on. At most one job is active. It ends when its
// manifest edit is applied, when it is cancelled, or when another edit removes one of its inputs. The zero value
// means that no job is active.
type ActiveJob struct {
	Index        uint64 `json:"index,omitzero"` // of the Raft entry that started it
	segments.Job `json:"job,omitzero"`
	// TrimPoints decide which messages the job leaves out. They are fixed when the job starts, so that all nodes
	// build the same files.
	TrimPoints *retention.TrimPoints `json:"trim_points,omitzero"`
}

// CancelJob is the command that cancels a compaction job. Index must match ActiveJob.Index.
type CancelJob struct {
	Index uint64 `json:"index,omitzero"`
}

func (f *FSM) startJob(index uint64, j segments.Job) error {
	switch {
	case f.state.job.Index != 0:
		return fmt.Errorf("%w: the job from entry %d", ErrJobActive, f.state.job.Index)
	case !f.history.Manifest().Fits(j):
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

// Job returns the active compaction job, and a channel that is closed when the job changes.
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
	case !slices.Equal(e.Remove, j.Inputs) || len(e.Add) > j.Stores():
		return fmt.Errorf("%w: it replaces %d files with %d, but the job replaces %d with at most %d",
			ErrJobEdit, len(e.Remove), len(e.Add), len(j.Inputs), j.Stores())
	}
	return nil
}

func (f *FSM) applyEdit(_ uint64, e segments.Edit) error {
	if err := f.state.job.checkEdit(e); err != nil {
		return err
	}
	return f.changeFiles(e)
}

// changeFiles applies an edit to the manifest. The active job ends if the edit completes it, or removes one of its
// inputs. A job's outputs can be the same files as its inputs.
func (f *FSM) changeFiles(e segments.Edit) error {
	refused, mismatch := f.history.Install(e)
	if mismatch != nil && f.mismatch != nil {
		f.mismatch(mismatch)
	}
	if j := f.state.job; j.Index != 0 && (e.Job == j.Index && refused == nil || !f.history.Manifest().Fits(j.Job)) {
		f.setJob(ActiveJob{})
	}
	return refused
}

func (f *FSM) editObjects(_ uint64, e segments.ObjectEdit) error {
	return f.history.InstallObjectEdit(e)
}
