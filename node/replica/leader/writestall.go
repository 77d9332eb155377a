package leader

import (
	"cmp"
	"fmt"

	"chorale/membership/voters"
)

// Publishing stalls if memtables or compaction jobs pile up, and both wait for a majority to build the same files.
// This file tells the operator which voters are missing, and why. Each callback returns the rest of a sentence about
// one voter, or "" if that voter has done its part.
//
// A voter's Health describes its oldest segment that isn't in the manifest yet (a proposal): BuiltFrom is its first
// seq. A content checksum ignores compression, and a sum covers the exact bytes. Only the leader's bytes count toward
// the majority. So a voter that has the same content in other bytes must copy the leader's file. CountBuilt and
// CountJob are positive if the voter has those bytes.

// ExplainSegments says why the oldest memtable isn't in the manifest yet.
func (d *Duties) ExplainSegments() string {
	built := d.History.Proposals()
	if len(built) == 0 {
		return fmt.Sprintf("the leader %s hasn't written it", d.ID)
	}

	return cmp.Or(d.Voters.Explain(func(h voters.Health) string {
		switch {
		case h.CountBuilt(built) > 0:
			return ""
		case h.BuiltFrom == built[0].First && h.BuiltContent == built[0].Content:
			return "compresses it differently, and " + cmp.Or(h.Uncopied, "is copying the leader's file")
		case h.BuiltFrom == built[0].First:
			return "has built a different file with version " + h.Version
		}
		return cmp.Or(h.Fault, "hasn't written it")
	}), "the voters have it, but the leader hasn't committed that yet")
}

// ExplainCompaction says what compaction waits for.
func (d *Duties) ExplainCompaction() string {
	job, _ := d.State.Job()
	if job.Index == 0 {
		return cmp.Or(d.Pressure.Get().WaitReason, "no job is running")
	}

	own := d.Builds.Result(job.Index)
	return cmp.Or(d.Voters.Explain(func(h voters.Health) string {
		switch {
		case h.Job != job.Index:
			return cmp.Or(h.Fault, "hasn't finished the current job")
		case own.Job == job.Index && h.JobContent != own.Content():
			return "has a different result of the current compaction job than the leader"
		case own.Job == job.Index && h.CountJob(job.Index, own.Sum(), own.Content()) <= 0:
			return "compresses differently, and hasn't copied the leader's files"
		}
		return ""
	}), "the current job has just ended")
}
