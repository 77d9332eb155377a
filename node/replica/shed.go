package replica

import (
	"time"

	"chorale/compactor"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// listingFor returns the manifest and its index if a follower seems to have no space for the log, and otherwise nil.
// That follower would never get the entries that free its disk.
func (r *Replica) listingFor(id raft.ServerID) (_ *segments.Listing, index uint64) {
	report := r.voters.Reports()[id]
	if !report.Fresh(time.Now()) || !report.Disk.Low || report.Applied >= r.progress.due.Load() {
		return nil, 0
	}
	var m segments.Manifest
	var inputs []segments.Hash
	r.raft.Pause(func() {
		job, _ := r.fsm.Job()
		m, inputs, index = r.history.Manifest(), job.Inputs, r.fsm.View().Index
	})
	first, last := compactor.Outputs(m, inputs)
	return new(segments.NewListing(m, first, last)), index
}

// shed deletes the files that are obsolete in the leader's listing, if there is one. It ignores a listing whose entry
// this node has: a later edit may have added such a file again, and counted on this node's copy.
func (r *Replica) shed(l *segments.Listing, index uint64) {
	if l == nil {
		return
	}
	r.raft.Pause(func() {
		if r.raft.Progress().Last >= index {
			return
		}
		if err := r.files.Shed(*l); err != nil {
			r.log.Warn("obsolete data files could not be deleted", "error", err)
		}
	})
}
