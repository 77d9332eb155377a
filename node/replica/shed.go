package replica

import (
	"time"

	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// This file frees a follower whose disk is completely full. Files are normally deleted by entries of the log, but that
// follower can't store any entry. So the leader puts a listing of its manifest into the health request, and the
// follower sheds (deletes) the files that the cluster no longer has.

// listingFor returns a listing of the manifest if a follower seems to have no space for the log, and otherwise nil.
// That follower would never get the entries that free its disk. The sign is that its disk is low, and that it hasn't
// applied progress.due, which was committed about 10 s ago.
func (r *Replica) listingFor(id raft.ServerID) *segments.Listing {
	report := r.voters.Reports()[id]
	if !report.Fresh(time.Now()) || !report.Disk.Low || report.Applied >= r.progress.due.Load() {
		return nil
	}

	// Nothing is applied during the pause, so the manifest, the jobs and the index belong together.
	var m segments.Manifest
	var jobs raftfsm.Jobs
	var index uint64
	r.raft.Pause(func() {
		jobs, _ = r.fsm.Jobs()
		m = r.history.Manifest()
		index = r.fsm.View().Index
	})

	// The stores of active jobs aren't in the manifest yet. The listing has their seqs, so the follower spares them.
	return new(segments.NewListing(m, index, jobs.Seqs(m)...))
}

// shed deletes the files that are obsolete in the leader's listing, if there is one.
func (r *Replica) shed(l *segments.Listing) {
	if l == nil {
		return
	}

	r.raft.Pause(func() {
		if err := r.files.Shed(*l, r.raft.Progress().Last); err != nil {
			r.log.Warn("obsolete data files could not be deleted, and still take disk space", "error", err)
		}
	})
}

// jobSeqs returns the seqs of the active compaction jobs, whose stores must not be taken for leftovers.
func (r *Replica) jobSeqs() []segments.Seqs {
	jobs, _ := r.fsm.Jobs()
	return jobs.Seqs(r.history.Manifest())
}
