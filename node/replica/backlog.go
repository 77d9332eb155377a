package replica

import (
	"context"
	"fmt"
	"time"

	"chorale/compactor"
	"chorale/internal/wait"
	"chorale/segments"
)

const (
	backlogCheck = 500 * time.Millisecond
	// backlogPause is how long a batch waits if the backlog is three quarters of Compaction.MaxBacklog. The wait grows
	// steeply near the limit, so publishers slow down to the pace of compaction.
	backlogPause = 10 * time.Millisecond
)

// Ranges must be small compared with these limits. Each constant says how many ranges must fit into its limit.
const (
	// Retention can't delete a part of a range.
	rangesPerRetention = 8
	// A range moves to the object store only when compaction has finished with it.
	rangesPerLocalHistory = 2
	// A merge keeps its inputs until all of its stores are written.
	rangesPerFreeSpace = 2
)

// compaction returns the settings of compaction, adapted to the limits of retention and of the disks.
func (r *Replica) compaction() compactor.Settings {
	m, limits := r.history.Manifest(), r.fsm.View().Retention
	s := r.settings.Compaction.Within(limits.Bytes, limits.Age, rangesPerRetention)
	if local := r.settings.LocalHistory.Size(m, r.Now().UnixNano()); local > 0 {
		least := r.smallestMerge()
		if r.settings.LocalHistory.Age > 0 { // an age says nothing about how much room the disk has
			least = r.firstMerge()
		}
		s = s.Within(max(local/rangesPerLocalHistory, least), 0, 1)
	}
	if space := r.space.Status(); space.Total > 0 {
		// The space that the active job has taken will be free again. If it didn't count, the job's own inputs could look too
		// large for a merge, and would be uploaded.
		job, _ := r.fsm.Job()
		s = s.Within(max(space.Free-space.Reserve+inputBytes(m, job.Job), 1), 0, rangesPerFreeSpace)
	}
	return s
}

// firstMerge returns at most how large a merge of segments is. Neither the age of the local history nor a failed
// job prevents such a merge. Otherwise the history would stay in many small files.
func (r *Replica) firstMerge() int64 {
	return int64(r.settings.Compaction.FanOut) * r.fsm.Settings().SegmentBytes
}

// smallestMerge returns the size of a merge that even the smallest local history allows. An uploaded file is never
// merged again, so without it each reader of the object store would have to open every segment.
func (r *Replica) smallestMerge() int64 {
	const segments = 8
	return int64(min(r.settings.Compaction.FanOut, segments)) * r.fsm.Settings().SegmentBytes
}

// nextJobs is like compaction, but also considers a failed job. That limit is temporary, so it doesn't decide on uploads.
func (r *Replica) nextJobs() compactor.Settings {
	s := r.compaction()
	if failed := r.failedJob.Load(); failed != nil && time.Since(failed.at) < failedJobMemory {
		s = s.Within(max(failed.bytes/2, r.firstMerge()), 0, 1)
	}
	return s
}

// failedJob describes the last job that the leader had to cancel. The other nodes may have too little space for a job of that
// size. So for failedJobMemory, the leader proposes only smaller ones. Otherwise that job would keep all others from running.
type failedJob struct {
	bytes int64
	at    time.Time
}

const failedJobMemory = time.Hour

// inputBytes returns the size of the inputs of a job.
func inputBytes(m segments.Manifest, job segments.Job) (bytes int64) {
	first, last := compactor.Outputs(m, job.Inputs)
	for _, f := range m.Files[m.Find(first):] {
		if f.Last > last {
			break
		}
		bytes += f.Bytes
	}
	return bytes
}

// Backlog returns how many ranges of the stream are due for a merge, and their size in bytes.
func (r *Replica) Backlog() (ranges int, bytes int64) {
	return compactor.Backlog(compactor.Ranges(r.history.Manifest(), r.history.Unusable()...), r.nextJobs())
}

// watchBacklog runs on the leader. It keeps r.backlog up to date. Followers get the value with the health requests.
func (r *Replica) watchBacklog(ctx context.Context) {
	r.backlog.Store(0) // the previous leader's value
	defer r.backlog.Store(0)
	for r.settings.Compact && wait.Sleep(ctx, backlogCheck) {
		ranges, _ := r.Backlog()
		r.backlog.Store(int64(ranges))
	}
}

// awaitCompaction delays a batch if compaction has fallen behind. The node that the client is connected to calls it. If the leader
// delayed forwarded batches, all clients of a follower would wait for each other, because they share one stream.
func (r *Replica) awaitCompaction(ctx context.Context) {
	n, limit := r.backlog.Load(), int64(r.settings.Compaction.MaxBacklog)
	if over := n - limit/2; over > 0 && n < limit {
		wait.Sleep(ctx, backlogPause*time.Duration(over)/time.Duration(limit-n))
	}
}

// checkBacklog refuses a batch if this leader's backlog is at its limit.
func (r *Replica) checkBacklog() error {
	if n, limit := r.backlog.Load(), int64(r.settings.Compaction.MaxBacklog); n >= limit {
		return fmt.Errorf("%w: the cluster takes no new messages because compaction has fallen behind: its backlog is %d ranges, and the limit is %d: try again later, and look for failed compaction jobs in the leader's log",
			ErrUnavailable, n, limit)
	}
	return nil
}
