package voters

import (
	"iter"
	"math"
	"slices"
	"time"

	"chorale/internal/disk"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// This file has the rules for a member that has the log, but still copies data files. That takes hours for a long
// history, while the log arrives in seconds.
//
// Such a member can do a voter's whole job. Raft's safety depends only on the log. And a new file enters the manifest
// when a majority has that very file (see WithMajority), whichever older files those voters have.
//
// But a vote isn't a copy. So the rule is: a member votes before it has all files only if the voters with all files
// remain a majority. Every majority then contains one of them, and a cluster that can elect a leader can also serve the
// whole history. For example, where capitals have all files:
//
//	A B + c      c votes: whichever node fails, publishing goes on, and A or B has the history
//	A + b        b waits: its vote would only be a second way to fail
//	A B c + d    d waits until it or c has all files
//
// For the same reason, a copying member isn't healthy. The guards of removal, demotion and drain count only healthy
// voters, and supervisors see that it isn't ready. An operator who replaces A, B and C in turn thus waits for each
// copy.

// Condition says how far the cluster can rely on a member.
type Condition uint8

// The conditions, from worst to best.
const (
	// Faulty means that the member couldn't carry on if another one failed.
	Faulty Condition = iota
	// Copying means that it could, but that it lacks messages of the history. It counts as a vote, and not as a copy.
	Copying
	Healthy
)

func (v view) condition(s raft.Server) Condition {
	switch {
	case v.fault(s) != "":
		return Faulty
	case v.reports[s.ID].Incomplete:
		return Copying
	}
	return Healthy
}

// knowsManifest reports whether a member's report about its files can be believed. A node that hasn't got its snapshot
// yet has an empty manifest, and so misses no file.
func (v view) knowsManifest(s raft.Server) bool {
	m, _ := v.list.Find(string(s.ID))
	r := v.reports[s.ID]
	return v.excluded(s) == "" && r.Applied >= m.Changed && r.Lag <= lagAllowed
}

// isCompleteVoter reports whether a server is a running voter with all files, and will remain a voter.
func (v view) isCompleteVoter(s raft.Server) bool {
	return v.stays(s) && v.knowsManifest(s) && v.reports[s.ID].Undurable == 0
}

func (v view) completeVoters() (n int) {
	for _, s := range v.servers {
		if v.isCompleteVoter(s) {
			n++
		}
	}
	return n
}

// incompleteVoters returns the running voters that lack messages. Some may be Faulty, because a copy strains the disk.
func (v view) incompleteVoters() []raft.ServerID {
	return slices.DeleteFunc(Of(v.servers), func(id raft.ServerID) bool {
		return !v.reports[id].Fresh(v.now) || !v.reports[id].Incomplete
	})
}

// mayAddIncompleteVoter reports whether the voters with all files would be a majority even with one more voter.
func (v view) mayAddIncompleteVoter() bool {
	voters := len(Of(v.servers)) + 1
	return v.completeVoters() > voters/2
}

// leastCopies returns Quorum.Copies.
func (v view) leastCopies() int {
	var reports []Report
	for _, s := range v.servers {
		if v.knowsManifest(s) {
			reports = append(reports, v.reports[s.ID])
		}
	}

	copiesAt := func(seq uint64) (n int) {
		for _, r := range reports {
			if !r.lacks(segments.Seqs{First: seq, Last: seq}) {
				n++
			}
		}
		return n
	}

	// The number of copies falls only where an interval of missing files begins.
	least := len(reports)
	for _, r := range reports {
		for _, missing := range r.MissingSeqs {
			least = min(least, copiesAt(missing.First))
		}
	}
	return least
}

// lacks reports whether the node must fetch a file with some of the seqs.
func (h Health) lacks(seqs segments.Seqs) bool {
	return slices.ContainsFunc(h.MissingSeqs, seqs.Overlaps)
}

// copyMemory is how long the copy of a silent member counts as going on. It resumes after a restart.
const copyMemory = time.Minute

// relapseMemory is how long merges don't wait for a copy after its member has got a fault. Otherwise a fault that comes
// and goes would let a long merge start, and then cancel it, again and again. The largest merge takes about this long.
const relapseMemory = 10 * time.Minute

// Storage tells compaction which parts of the stream the members lacked at one moment, and how much space they had.
// Only the leader knows that. The zero value means that nothing is missing, and that there is space. It is immutable.
type Storage struct{ v view }

// Storage returns the state of the members' disks, according to their latest reports.
func (vs *Voters) Storage() Storage { return Storage{vs.view()} }

// BeingCopied reports whether a member with an incomplete history has yet to fetch a file with some of the seqs.
//
// A member with a fault doesn't count, because it may never finish. For example, one that can't keep up with the log
// gets one snapshot after the other, and each gives it more files to copy. Merges would wait for it for ever.
func (f Storage) BeingCopied(seqs segments.Seqs) bool {
	return slices.ContainsFunc(f.v.servers, func(s raft.Server) bool {
		r := f.v.reports[s.ID]
		isSound := r.Fault == "" && f.v.now.Sub(r.Relapsed) >= relapseMemory
		goesOn := r.Incomplete && isSound && f.v.now.Sub(r.Heard) < copyMemory
		return goesOn && r.lacks(seqs)
	})
}

// diskMemory is how long the last report of a silent member counts for RecentReports.
const diskMemory = time.Minute

// RecentReports yields the reports of the members that run, or have only just become silent. Such a member may be
// restarting or overloaded, and its disk is still as it has reported. One that stays down must not hold up compaction.
func (f Storage) RecentReports() iter.Seq2[raft.ServerID, Report] {
	return func(yield func(raft.ServerID, Report) bool) {
		for _, s := range f.v.servers {
			if r := f.v.reports[s.ID]; f.v.now.Sub(r.Heard) < diskMemory && !yield(s.ID, r) {
				return
			}
		}
	}
}

// AwaitedReport returns a member from which a new leader has yet to hear, or "". The former leader may have heard from
// it just before the election, so it gets as much time as any member that has become silent; see RecentReports.
func (f Storage) AwaitedReport() raft.ServerID {
	if f.v.now.Sub(f.v.tookOver) >= diskMemory {
		return ""
	}

	for _, s := range f.v.servers {
		if s.ID != f.v.self && f.v.reports[s.ID].Heard.IsZero() {
			return s.ID
		}
	}
	return ""
}

// OnMajority returns how many bytes a majority of the voters can write, by one of the measures of disk.SpaceStatus. It
// returns math.MaxInt64 if too few of them have reported their space.
func (f Storage) OnMajority(writable func(disk.SpaceStatus) int64) int64 {
	var free []int64
	for _, s := range f.v.servers {
		if s.Suffrage == raft.Voter && f.v.excluded(s) == "" {
			free = append(free, writable(f.v.reports[s.ID].Disk))
		}
	}

	majority := len(f.v.voters)/2 + 1
	if len(free) < majority {
		return math.MaxInt64
	}
	slices.Sort(free)
	return free[len(free)-majority]
}

// PreventMajority reports whether a majority would need a voter that lacks a file with some of the seqs.
func (f Storage) PreventMajority(seqs segments.Seqs) bool {
	having, lacking := 0, 0
	for _, s := range f.v.servers {
		switch {
		case s.Suffrage != raft.Voter || f.v.excluded(s) != "":
		case f.v.reports[s.ID].lacks(seqs):
			lacking++
		default:
			having++
		}
	}
	return lacking > 0 && having <= len(f.v.voters)/2
}
