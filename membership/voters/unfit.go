package voters

import (
	"iter"
	"maps"

	"chorale/segments"

	"github.com/hashicorp/raft"
)

// unfit returns why another node must lead instead of this one, or "". These faults don't stop Raft's heartbeats, so
// Raft itself would keep the leader.
//
// A majority of all voters must show the fault. That majority can elect a leader alone, and a faulty follower can't
// depose a healthy leader.
//
// The evidence is in the voters' health reports. They have checksums of the content of the oldest segment that isn't in
// the manifest yet (Built), and of the last compaction job. Uncopied means that a voter has failed to copy the leader's
// segment. A file enters the manifest only when a majority has it, so such a leader could add no more files.
func (v view) unfit() string {
	own := v.reports[v.self].Health
	unreached, uncopied, faster := 0, 0, 0
	otherSegments, otherStores := map[uint32]int{}, map[segments.Hash]int{} // voters, by the checksum of their content
	for _, s := range v.servers {
		r := v.reports[s.ID]
		if s.Suffrage != raft.Voter || s.ID == v.self || !r.Fresh(v.now) {
			continue
		}

		if r.Leader == v.self && r.LeaderUnreached {
			unreached++
		}
		if r.Uncopied != "" {
			uncopied++
		}
		if v.hasFasterDisk(s) {
			faster++
		}

		// All nodes must build the same content. If a majority agrees on another one, the leader's is wrong.
		sameSegment := len(own.Built) > 0 && len(r.Built) > 0 && r.BuiltFrom == own.BuiltFrom
		if sameSegment && r.BuiltContent != own.BuiltContent {
			otherSegments[r.BuiltContent]++
		}
		failed := segments.Hash{}
		bothFinished := r.Job == own.Job && r.JobContent != failed && own.JobContent != failed
		if bothFinished && r.JobContent != own.JobContent {
			otherStores[r.JobContent]++
		}
	}

	majority := (v.others(v.self)+1)/2 + 1
	for _, built := range []iter.Seq[int]{maps.Values(otherSegments), maps.Values(otherStores)} {
		for voters := range built {
			if voters >= majority {
				return "a majority has built files that differ from its own: check its memory"
			}
		}
	}
	if unreached >= majority {
		return "a majority can't reach its API: check its --advertise and --api-addr, and the firewall"
	}
	if uncopied >= majority {
		return "a majority can't copy a file that it has built: see their logs, and check its memory and its disk"
	}
	if faster >= majority {
		return "its disk is much slower than those of a majority: check whether it is throttled or failing"
	}
	return ""
}
