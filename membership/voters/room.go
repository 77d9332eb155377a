package voters

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"chorale/internal/disk"
	"chorale/internal/human"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file decides how far the Raft log may grow before the disks count as full.
//
// The problem: a cluster frees space through entries of the log, so a majority of the voters must keep its disk
// reserve. But the leader knows their disks only from health reports, and a report doesn't show the entries that its
// node has yet to store. Those are the entries since the report, and all that a lagging follower lacks.
//
// The rule: each report has the node's free space, and the size of the log that the node had applied when it measured.
// Together they give the size of the log at which that disk reaches its reserve (Health.logLimit). The leader accepts
// an entry only up to its own limit, and up to those of enough other voters for a majority. A limit is a place in the
// log, so it stays true while its report gets old. This is credit-based flow control, like the receive window of TCP.
//
// For example, the leader has a large disk, and the log has had 900 MiB. Each byte takes space twice, in the log and
// in a data file.
//
//	follower  applied  free above the reserve  limit
//	b         900 MiB   20 MiB                 910 MiB
//	c         800 MiB  100 MiB                 850 MiB
//
// The leader accepts 10 MiB more. If it only asked who is above the reserve, it would go on because of c, until b has
// no space at all. Then c would catch up, and run out of space too. The cluster could neither elect a leader nor lower
// its retention limits.
//
// Tests: TestRoom, TestMajorityKeepsItsReserve in package replica, and the disk drill of the simulation.

// logLimit returns the raftfsm.LogSize.DiskBytes of the log at which the node reaches its reserve.
func (h Health) logLimit() int64 {
	switch {
	case h.Disk.Low: // it must first free more than the reserve, or it lacks inodes
		return 0
	case h.Disk.Total == 0: // the disk isn't watched
		return math.MaxInt64
	case h.Applied == 0: // the node hasn't reported, or is starting and doesn't know yet how much it has
		return math.MaxInt64
	}

	return h.appliedLog().DiskBytes() + h.Disk.Free - h.Disk.Reserve - h.bytesToFetch()
}

// bytesToFetch returns how much more space the node needs for its missing files. A snapshot replaces the entries that a
// follower has missed, but it must still fetch their data files.
//
// A node that can read all messages needs none. If it has missed a merge, the new files take the place of the old ones
// (segments.History.ShedReplaced). Such a node may even lead, so counting them would stop a healthy cluster.
func (h Health) bytesToFetch() int64 {
	if !h.Incomplete {
		return 0
	}
	return h.MissingBytes
}

func (h Health) appliedLog() raftfsm.LogSize {
	return raftfsm.LogSize{Entries: h.Applied, Bytes: h.LogBytes}
}

// Room says how far the log may grow, according to the reports of one moment. The zero value has no limit. It is
// immutable.
type Room struct {
	// needed has the leader and the best other voters, which together are a majority. spare has the remaining voters.
	needed, spare []voterRoom
}

// voterRoom is what Room needs of a report.
type voterRoom struct {
	id      raft.ServerID
	limit   int64 // see Health.logLimit
	disk    disk.SpaceStatus
	applied raftfsm.LogSize
	missing int64 // see Health.bytesToFetch
	trust   trust
}

// trust ranks the reports of voters.
type trust int

const (
	unreported trust = iota
	outdated         // see view.excluded
	current
)

// Room returns how far the log may grow, as of the latest report. It takes no lock, because each publish calls it.
func (vs *Voters) Room() *Room { return vs.room.Load() }

// room chooses the majority whose limits count.
//
// A voter that is down can't commit entries, so its free space must not make up for a running voter that has none. Its
// last report counts only if the running voters are no majority. Raft may then still reach it.
func (v view) room() *Room {
	roomOf := func(id raft.ServerID) voterRoom {
		r := v.reports[id]
		room := voterRoom{id: id, limit: r.logLimit(), disk: r.Disk, applied: r.appliedLog(), missing: r.bytesToFetch()}
		switch s, _ := v.find(id); {
		case r.Applied == 0:
			room.trust = unreported
		case v.excluded(s) != "":
			room.trust = outdated
		default:
			room.trust = current
		}
		return room
	}

	var others []voterRoom
	for _, id := range v.voters {
		if id != v.self {
			others = append(others, roomOf(id))
		}
	}
	slices.SortStableFunc(others, func(a, b voterRoom) int {
		return cmp.Or(cmp.Compare(b.trust, a.trust), cmp.Compare(b.limit, a.limit))
	})

	// The leader stores each entry, even while it is giving up its vote.
	spare := max(len(v.voters)-1, 0) / 2
	needed := len(others) - spare
	return &Room{needed: append([]voterRoom{roomOf(v.self)}, others[:needed]...), spare: others[needed:]}
}

// Accepts reports whether a log of this size may get another entry.
//
// The size of that entry plays no part. So a disk does fall just below its reserve, and its node reports it as full.
// Otherwise large batches would be refused for ever by a cluster that shows no problem.
func (r *Room) Accepts(log raftfsm.LogSize) bool {
	return !slices.ContainsFunc(r.needed, func(v voterRoom) bool { return !v.accepts(log) })
}

// accepts includes the limit itself, because a disk that has exactly its reserve free doesn't count as full yet.
func (v voterRoom) accepts(log raftfsm.LogSize) bool { return log.DiskBytes() <= v.limit }

// Full describes the nodes that have no room for another entry, in the order of their IDs.
func (r *Room) Full(log raftfsm.LogSize) (nodes []string) {
	for _, v := range slices.Concat(r.needed, r.spare) {
		if v.accepts(log) {
			continue
		}

		text := fmt.Sprintf("node %s: %v", v.id, v.disk)
		if !v.disk.Low {
			unstored := max(log.DiskBytes()-v.applied.DiskBytes(), 0) + v.missing
			text += fmt.Sprintf(", up to %s needed for the messages that it has yet to store", human.Size(unstored))
		}
		nodes = append(nodes, text)
	}

	slices.Sort(nodes)
	return nodes
}

// Successors returns the running followers that have room for another entry, in the order of their IDs. It returns
// none unless they are a majority of the voters, because publishing wouldn't resume under any of them.
func (r *Room) Successors(log raftfsm.LogSize) (ids []raft.ServerID) {
	all := slices.Concat(r.needed, r.spare)
	for i, v := range all {
		if isLeader := i == 0; !isLeader && v.trust == current && v.accepts(log) {
			ids = append(ids, v.id)
		}
	}

	if len(ids) <= len(all)/2 {
		return nil
	}
	slices.Sort(ids)
	return ids
}
