package raftfsm

import (
	"errors"
	"fmt"
	"slices"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file tracks the compaction job, and applies edits of the manifest. Each node builds the job's files at its own
// pace, while later entries expire messages and forget topics. So the job records what decides its content.
//
// Topic IDs are reused. The first seq of an ID is that of its current topic's first message, and is higher than any seq
// while the ID is free. A job leaves out earlier messages with that ID, because their topic was forgotten.
//
// For example, ID 7 has the first seq 100 when a job starts. One node builds the files, and then the topic is
// forgotten. A slower node would now leave out all its messages. So ActiveJob.Spared records (7, 100) for it to use.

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
	// Spared has the first seqs of the topics that were forgotten after the job started. Their messages stay in the
	// job's files unless TrimPoints delete them, because other nodes may have built these files already.
	Spared []retention.TopicPoint `json:"spared,omitempty"`

	topics *topic.View // set by FSM.Job, from the same moment as Spared
}

// TrimPoint returns a function that gives the first seq that the job keeps of a topic, for segments.MergeOptions.
// It keeps the same messages on all nodes and at any time. The job must come from FSM.Job.
func (j ActiveJob) TrimPoint() func(id uint32, name string) uint64 {
	spared := make(map[uint32]uint64, len(j.Spared))
	for _, t := range j.Spared {
		spared[t.ID] = t.Seq
	}

	return func(id uint32, name string) uint64 {
		first, ok := spared[id]
		if !ok {
			first = j.topics.First(id)
		}
		return max(first, j.TrimPoints.OfTopic(id, name))
	}
}

// spareInJob adds topics that are about to be forgotten to ActiveJob.Spared, if the job's outputs may have messages of
// them. The caller must hold f.mu until the topic table has forgotten them, so that Job sees both changes or none.
func (f *FSM) spareInJob(ids []uint32) {
	j := &f.state.job
	m := f.history.Manifest()
	if j.Index == 0 {
		return
	}

	// The inputs are in the order of the manifest, so the first and the last give the seqs of the job.
	input := func(i int) segments.FileMeta {
		return m.Files[slices.IndexFunc(m.Files, func(x segments.FileMeta) bool { return x.Hash == j.Inputs[i] })]
	}
	from, to := input(0).First, input(len(j.Inputs)-1).Last
	names := f.topics.View()

	for _, id := range ids {
		// No ID is spared twice: a topic that reuses it during the job begins after the inputs.
		first, last := names.First(id), f.state.perTopic.lastSeq(id)
		overlapsInputs := first <= to && last >= from
		if overlapsInputs && last >= j.TrimPoints.OfTopic(id, names.Name(id)) {
			j.Spared = append(j.Spared, retention.TopicPoint{ID: id, Seq: first})
		}
	}
}

// CancelJob is the command that cancels a compaction job. Index must match ActiveJob.Index.
type CancelJob struct {
	Index uint64 `json:"index,omitzero"`
}

// startJob makes a job the active one, with the current trim points.
func (f *FSM) startJob(index uint64, j segments.Job) error {
	switch {
	case f.state.job.Index != 0:
		return fmt.Errorf("%w: the job from entry %d", ErrJobActive, f.state.job.Index)
	case !f.history.Manifest().Fits(j):
		return ErrJobInputs
	}

	// A job needs the trim points of deletions, but not their tombstones, which each snapshot would then have twice.
	points := f.state.subtrees.TrimPoints
	f.setJob(ActiveJob{Index: index, Job: j, TrimPoints: points.WithDeletions(points.Deletions().OnlyPoints())})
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

	j := f.state.job
	if j.Index != 0 {
		j.topics = f.topics.View()
	}
	return j, f.jobChanged
}

// checkEdit refuses an edit that belongs to another job or that doesn't match its job.
// Edit.Trims means that the new files may lack messages, which only a job with trim points can cause.
func (j ActiveJob) checkEdit(e segments.Edit) error {
	switch {
	case e.Trims && (e.Job == 0 || j.TrimPoints == nil):
		return fmt.Errorf("%w: it deletes messages", ErrJobEdit)
	case e.Job == 0: // the edit belongs to no job, as for a new segment
		return nil
	case e.Job != j.Index:
		return fmt.Errorf("%w: %d", ErrJobOver, e.Job)
	case !slices.Equal(e.Remove, j.Inputs) || len(e.Add) > j.Stores():
		return fmt.Errorf("%w: it replaces %d files with %d, but the job replaces %d with at most %d",
			ErrJobEdit, len(e.Remove), len(e.Add), len(j.Inputs), j.Stores())
	}
	return nil
}

// applyEdit applies an edit that the leader has proposed. Job.Only limits a rewrite to some stores, and only erasures
// set it. The new files of such a job count in the statistics of the erasure's batch.
func (f *FSM) applyEdit(_ uint64, e segments.Edit) error {
	if err := f.state.job.checkEdit(e); err != nil {
		return err
	}

	erases := e.Job != 0 && len(f.state.job.Only) > 0 // before the edit ends the job
	err := f.changeFiles(e)
	if err == nil && erases {
		f.countRewrite(e)
	}
	return err
}

// changeFiles applies an edit to the manifest. The active job ends if the edit completes it, or removes one of its
// inputs. A job's outputs can be the same files as its inputs, so the manifest alone doesn't show completion.
// All nodes refuse the same edits. A mismatch is local and no refusal: this node has built a different file.
func (f *FSM) changeFiles(e segments.Edit) error {
	refused, mismatch := f.history.Install(e)
	if mismatch != nil && f.mismatch != nil {
		f.mismatch(mismatch)
	}

	j := f.state.job
	completed := e.Job == j.Index && refused == nil
	if j.Index != 0 && (completed || !f.history.Manifest().Fits(j.Job)) {
		f.setJob(ActiveJob{})
	}
	return refused
}

// editObjects applies a change of the manifest's record of the object store.
func (f *FSM) editObjects(_ uint64, e segments.ObjectEdit) error {
	return f.history.InstallObjectEdit(e)
}
