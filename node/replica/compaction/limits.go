package compaction

import (
	"slices"
	"sync/atomic"
	"time"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/membership/voters"
	"chorale/node/replica/repair"
	"chorale/raftfsm"
	"chorale/segments"
)

// Ranges must be small compared with these limits. Each constant says how many ranges must fit into its limit.
const (
	// Retention can't delete a part of a range.
	rangesPerRetention = 8
	// A range moves to the object store only when compaction has finished with it.
	rangesPerLocalHistory = 2
	// A merge keeps its inputs until all of its stores are written, and a new projection can double their size.
	rangesPerFreeSpace = 3
)

// A row group follows the size of the segments. It has room for eight, each of which ends a little after that size.
const segmentsPerGroup = 9

// Limits adapts the settings of compaction to retention, the disk and the object store. Set all exported fields before
// the first call. It is safe for concurrent use.
type Limits struct {
	// Enabled is false if this node proposes no jobs when it leads.
	Enabled      bool
	Settings     compactor.Settings
	LocalHistory repair.LocalHistory

	State   *raftfsm.FSM
	History *segments.History
	Space   *disk.SpaceMonitor
	// MissingFiles returns what the members lack.
	MissingFiles func() voters.MissingFiles
	// Now returns the cluster's time.
	Now func() time.Time

	failedJob atomic.Pointer[failedJob]
}

// Current returns the settings of compaction, adapted to the limits of retention and of the disks.
//
// Each call of Within(bytes, age, n) lowers the largest size and time span of a range, so that n ranges fit into the
// limits. A limit of 0 means none. The local history is the part that a node with an object store keeps on its disk.
func (l *Limits) Current() compactor.Settings {
	m := l.History.Manifest()
	limits := l.State.View().Retention
	s := l.Settings.Within(limits.Bytes, limits.Age, rangesPerRetention)
	s.GroupBytes = min(s.GroupBytes, segmentsPerGroup*l.State.Settings().SegmentBytes)

	if local := l.LocalHistory.Size(m, l.Now().UnixNano()); local > 0 {
		least := l.firstMerge()
		if l.LocalHistory.Age > 0 { // an age says nothing about how much room the disk has, so allow a second merge
			least *= int64(min(s.FanOut, compactor.DefaultSettings().FanOut))
		}
		s = s.Within(max(local/rangesPerLocalHistory, least), 0, 1)
	}

	if space := l.Space.Status(); space.Total > 0 {
		// The space that an active job has taken will be free again. If it didn't count, the job's own inputs could
		// look too large for a merge, and would be uploaded.
		free := space.Free - space.Reserve
		jobs, _ := l.State.Jobs()
		for _, job := range jobs {
			free += inputBytes(m, job.Job)
		}
		s = s.Within(max(free, 1), 0, rangesPerFreeSpace)
	}
	return s
}

// firstMerge returns at most how large a merge of segments is. Neither the local history nor a failed job prevents such
// a merge. An uploaded file is never merged again, so each reader of the object store would have to open every segment.
func (l *Limits) firstMerge() int64 {
	return int64(l.Settings.FanOut) * l.State.Settings().SegmentBytes
}

// ForNextJob is like Current, but also considers a failed job. That limit is temporary, so it doesn't decide on
// uploads.
func (l *Limits) ForNextJob() compactor.Settings {
	s := l.Current()
	if failed := l.failedJob.Load(); failed != nil && time.Since(failed.at) < failedJobMemory {
		s = s.Within(max(failed.bytes/2, l.firstMerge()), 0, 1)
	}
	return s
}

// failedJob describes the last job that the leader had to cancel. The other nodes may have too little space for a job
// of that size. So for failedJobMemory, the leader proposes only smaller ones. Otherwise that job would keep all others
// from running.
type failedJob struct {
	bytes int64
	at    time.Time
}

const failedJobMemory = time.Hour

// NoteFailed records that the leader has to cancel a job; see ForNextJob.
func (l *Limits) NoteFailed(job segments.Job) {
	l.failedJob.Store(&failedJob{inputBytes(l.History.Manifest(), job), time.Now()})
}

// inputBytes returns the size of the inputs of a job.
func inputBytes(m segments.Manifest, job segments.Job) (bytes int64) {
	seqs := m.SeqsOf(job)
	for _, f := range m.Files[m.Find(seqs.First):] {
		if f.Last > seqs.Last {
			break
		}
		bytes += f.Bytes
	}
	return bytes
}

// Backlog returns how many ranges of the stream are due for a merge, and their size in bytes.
func (l *Limits) Backlog() (ranges int, bytes int64) {
	return compactor.Backlog(l.Ranges(), l.ForNextJob())
}

// Pending is like Backlog. But if no merge is due, it counts the next optional one. So it is 0 only when merges rest.
func (l *Limits) Pending() (ranges int, bytes int64) {
	all, s := l.Ranges(), l.ForNextJob()
	if ranges, bytes = compactor.Backlog(all, s); ranges > 0 {
		return ranges, bytes
	}
	task, _ := compactor.ChooseOptional(all, s)
	return task.To - task.From, task.Bytes(all)
}

// Settled returns the files that compaction has finished with. Only those may move to the object store.
func (l *Limits) Settled(m segments.Manifest) (out []segments.FileMeta) {
	settled := compactor.Settled(compactor.Ranges(m), l.Current())
	jobs, _ := l.State.Jobs()
	active := jobs.Seqs(m)
	for i, x := range m.Ranges() {
		outsideJob := !slices.ContainsFunc(active, x.Files[0].Seqs().Overlaps)
		if !l.Enabled || (settled[i] && outsideJob) {
			out = append(out, x.Files...)
		}
	}
	return out
}
