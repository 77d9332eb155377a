package voters

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file has the leader's rules for membership: which change is next, whether the cluster can lose a node, and who
// should lead next. They compare the member list (what operators want), Raft's configuration (who votes now), and the
// nodes' latest health reports.

// view is a snapshot of the state on which membership decisions are based. Its methods are pure functions.
type view struct {
	self     raft.ServerID
	servers  []raft.Server   // Raft's newest configuration
	voters   []raft.ServerID // the voters in that configuration, sorted
	list     members.List
	reports  map[raft.ServerID]Report
	now      time.Time
	tookOver time.Time     // no report is older than this
	steady   time.Duration // how long a node must have been caught up before it votes
	clocks   clockComparison
	// features is the cluster's current feature level. newest is the highest level that the leader supports.
	features, newest raftfsm.FeatureLevel
}

func (vs *Voters) view() view {
	list, _ := vs.Members()
	servers := vs.Raft.Servers()
	state := vs.View()
	vs.mu.Lock()
	clocks, tookOver := vs.clocks, vs.tookOver
	vs.mu.Unlock()

	return view{
		self:     vs.ID,
		servers:  servers,
		voters:   Of(servers),
		list:     list,
		reports:  vs.Reports(),
		now:      time.Now(),
		tookOver: tookOver,
		steady:   vs.Steady,
		clocks:   clocks,
		features: state.Features,
		newest:   vs.Features,
	}
}

// withAliveOnly returns a copy of the view in which all nodes outside the given set count as dead. In the original
// view, a node that has just stopped still counts as alive for up to aliveTime.
func (v view) withAliveOnly(running map[raft.ServerID]bool) view {
	v.reports = maps.Clone(v.reports)
	for id, report := range v.reports {
		if !running[id] {
			report.Heard = time.Time{}
			v.reports[id] = report
		}
	}
	return v
}

// stepKind is a change of Raft's configuration, or a transfer of leadership.
type stepKind string

const (
	stepRemove   stepKind = "removal"
	stepDemote   stepKind = "demotion"
	stepPromote  stepKind = "promotion"
	stepTransfer stepKind = "transfer of leadership"
)

// step is one change that brings Raft's configuration closer to the member list.
type step struct {
	kind   stepKind
	server raft.Server
	why    string
}

// next returns the most urgent step, or false if none is due. If the leader itself must be removed or demoted, the
// step is a leadership transfer. If no other node can take over, next skips the leader and considers the other nodes.
//
// A server that isn't in the member list is left alone: it is an initial member that has not registered yet.
func (v view) next() (step, bool) {
	successor, err := v.successor("")
	for _, kind := range []stepKind{stepRemove, stepDemote, stepPromote} {
		for _, s := range v.servers {
			why, due := v.due(kind, s)
			switch {
			case due && s.ID != v.self:
				return step{kind, s, why}, true
			case due && err == nil:
				return step{stepTransfer, s, why}, true
			}
		}
	}

	if err == nil && v.wrongClock(v.self) && !v.wrongClock(successor.ID) {
		return step{stepTransfer, raft.Server{ID: v.self}, "its clock is wrong"}, true
	}
	// Retention and erasures need a leader that can read the history.
	if err == nil && v.reports[v.self].Incomplete && v.condition(successor) == Healthy && !v.wrongClock(successor.ID) {
		return step{stepTransfer, raft.Server{ID: v.self}, "it lacks data files"}, true
	}
	if why := v.unfit(); err == nil && why != "" && !v.reports[successor.ID].Incomplete { // it would hand back
		return step{stepTransfer, raft.Server{ID: v.self}, why}, true
	}
	return step{}, false
}

// due reports whether a server must be removed, demoted or promoted, and why. A member may vote when it has no fault,
// has applied its own record, and has been caught up with the log for v.steady. For its files, see copying.go.
func (v view) due(kind stepKind, s raft.Server) (why string, due bool) {
	m, known := v.list.Find(string(s.ID))
	votes := s.Suffrage == raft.Voter
	switch kind {
	case stepRemove:
		return "the member list says that it was removed", m.Removed && v.worksWithout(s)
	case stepDemote:
		return "the member list says that it should not vote", known && !m.Voter && votes && v.worksWithout(s)
	}

	r := v.reports[s.ID]
	steady := v.now.Sub(r.CaughtUpSince)
	followsLog := v.condition(s) != Faulty && !r.CaughtUpSince.IsZero() && steady >= v.steady &&
		r.Incarnation == m.Incarnation && r.Applied >= m.Changed
	enoughCopies := r.Undurable == 0 || v.mayAddIncompleteVoter()
	why = fmt.Sprintf("it has been caught up for %v", steady.Round(time.Millisecond))
	return why, v.awaitsVote(s) && followsLog && enoughCopies
}

// awaitsVote reports whether a server should vote, but doesn't yet.
func (v view) awaitsVote(s raft.Server) bool {
	m, _ := v.list.Find(string(s.ID))
	return m.Voter && !m.Removed && s.Suffrage != raft.Voter
}

// joining returns the members that await their vote, and aren't silent.
func (v view) joining() (ids []raft.ServerID) {
	for _, s := range v.servers {
		if v.awaitsVote(s) && !v.isSilent(s) {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// isSilent reports whether a member doesn't answer, although it has had time since it joined.
func (v view) isSilent(s raft.Server) bool {
	r := v.reports[s.ID]
	return !r.Fresh(v.now) && v.now.Sub(r.Joined) > aliveTime
}

// Of returns the voters of a configuration, sorted. Nodes compare these lists to see whether they have the same
// configuration. They can't compare the configuration's index, because hashicorp/raft v1.8.0 always reports it as 0.
func Of(servers []raft.Server) (ids []raft.ServerID) {
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			ids = append(ids, s.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

func (v view) find(id raft.ServerID) (raft.Server, bool) {
	i := slices.IndexFunc(v.servers, func(s raft.Server) bool { return s.ID == id })
	if i < 0 {
		return raft.Server{}, false
	}
	return v.servers[i], true
}

// stays reports whether a server is a voter and should remain one.
func (v view) stays(s raft.Server) bool {
	m, known := v.list.Find(string(s.ID))
	shouldVote := m.Voter && !m.Removed
	return s.Suffrage == raft.Voter && (!known || shouldVote)
}

// others returns the number of voters other than id.
func (v view) others(id raft.ServerID) (n int) {
	for _, s := range v.servers {
		if s.Suffrage == raft.Voter && s.ID != id {
			n++
		}
	}
	return n
}

// worksWithout reports whether Raft could still commit without a server's vote. If several voters must leave, a live
// one may have to wait until a dead one has left.
func (v view) worksWithout(gone raft.Server) bool {
	alive := 0
	for _, s := range v.servers {
		if s.Suffrage == raft.Voter && s.ID != gone.ID && (s.ID == v.self || v.reports[s.ID].Fresh(v.now)) {
			alive++
		}
	}
	return gone.Suffrage != raft.Voter || alive > v.others(gone.ID)/2
}

// mayLose returns an error if the cluster still needs a node. A majority of the remaining voters
// must be healthy and know the current configuration. That majority must also have all files, because the leaving node
// may hold the last copy of a file, even if it doesn't vote.
func (v view) mayLose(id raft.ServerID) error {
	m, _ := v.list.Find(string(id))
	if _, ok := v.find(id); !ok || m.Removed {
		return nil
	}

	// A dead node can't send its files, so it isn't kept until a majority has them; see mayLoseFiles.
	alive := id == v.self || v.reports[id].Fresh(v.now)
	// Losing a dead node or a non-voter makes nothing worse, and can be a step of a repair, for example if all disks are
	// full. Then it is enough that a majority follows this leader.
	leaving, _ := v.find(id)
	harmless := !alive || leaving.Suffrage != raft.Voter

	var unhealthy []string
	var behind, incomplete []raft.ServerID
	voters := 0
	for _, s := range v.servers {
		if s.ID == id || !v.stays(s) {
			continue
		}
		voters++

		r := v.reports[s.ID]
		why := v.unhealthy(s)
		answers := r.Fresh(v.now)
		exempt := harmless && answers && r.Leader == v.self
		switch {
		case answers && !slices.Equal(r.Voters, v.voters):
			behind = append(behind, s.ID)
		case answers && alive && r.Undurable > 0:
			incomplete = append(incomplete, s.ID)
		case why != "" && !exempt:
			unhealthy = append(unhealthy, fmt.Sprintf("%s %s", s.ID, why))
		}
	}

	// A script that starts a new node and removes an old one, again and again, must not get down to one disk.
	if joining := v.joining(); voters <= 1 && !harmless && len(joining) > 0 {
		return &Refusal{ReasonFiles, fmt.Sprintf(
			"without node %s, the history would have no spare copy: wait for the copy to %s (see chorale status)",
			id, Names(joining))}
	}
	if voters == 0 {
		return &Refusal{ReasonLastVoter, fmt.Sprintf("node %s is the last voter: add another node first", id)}
	}

	majority := voters/2 + 1
	refuse := func(reason string, n int, would, advice string) error {
		return &Refusal{
			reason, fmt.Sprintf("without node %s, only %d of %d voters would %s, but the cluster needs %d: %s",
				id, n, voters, would, majority, advice),
		}
	}

	n := voters - len(unhealthy)
	if n < majority {
		return refuse(ReasonQuorum, n, "be healthy",
			strings.Join(unhealthy, "; ")+". Repair that first, or stop and remove that node instead")
	}

	// A Raft node only votes for candidates that are voters in its own configuration. So if all nodes that know the
	// current configuration leave or fail, the remaining nodes may be unable to elect a leader.
	n -= len(behind)
	if n < majority {
		return refuse(ReasonBehind, n, "know the current voters",
			fmt.Sprintf("wait until %v have caught up with the log (see chorale members list)", behind))
	}

	n -= len(incomplete)
	if n < majority {
		return refuse(ReasonFiles, n, "have all data files", fmt.Sprintf(
			"wait for the copy to %s (see chorale status). If no node has those files, stop node %s and try again",
			Names(incomplete), id))
	}
	return nil
}

// mayLoseFiles returns an error if a stopped node may have the last copy of a file. That can't be the case if one of
// the remaining voters has all files of the leader's manifest.
//
// During a copy, it takes two. Otherwise stopping a node first would get around mayLose, and leave the history on one
// disk for hours. Waiting costs nothing, because that removal wouldn't give the cluster a spare voter.
func (v view) mayLoseFiles(id raft.ServerID) error {
	m, _ := v.list.Find(string(id))
	if _, ok := v.find(id); !ok || m.Removed || id == v.self || v.reports[id].Fresh(v.now) {
		return nil
	}

	if copying := v.incompleteVoters(); v.completeVoters() == 1 && len(copying) > 0 {
		return &Refusal{ReasonLastCopy, fmt.Sprintf(
			"node %s may have the last spare copy of some data files: start it, or wait for the copy to %s "+
				"(see chorale status). If its disk is lost, run chorale members delete %s --force", id, Names(copying), id)}
	}

	for _, s := range v.servers {
		if v.isCompleteVoter(s) && v.reports[s.ID].Applied >= v.reports[v.self].Applied {
			return nil
		}
	}
	return &Refusal{ReasonLastCopy, fmt.Sprintf(
		"node %s may have the last copy of a data file, because no running voter has all files (see chorale verify): "+
			"start the node, or put the files back from a backup. To accept the loss of those files, "+
			"run chorale members delete %s --force",
		id, id)}
}

// successor returns the node with the given ID, or an error if that node can't lead. If id is "", it
// picks the best voter.
func (v view) successor(id raft.ServerID) (raft.Server, error) {
	if id == "" {
		return v.bestSuccessor()
	}

	s, ok := v.find(id)
	r := v.reports[id]
	m, listed := v.list.Find(string(id))
	switch {
	case !ok && listed && !m.Removed:
		return s, &Refusal{
			ReasonNotVoter,
			fmt.Sprintf(
				"node %s can't lead because it has not joined: start it, and wait until it votes (see chorale members list)", id),
		}
	case !ok:
		return s, v.unknown(id)
	case !v.stays(s):
		return s, &Refusal{ReasonNotVoter, fmt.Sprintf("node %s can't lead because it isn't a voter: promote it first", id)}
	case id == v.self:
		return s, nil
	case v.unhealthy(s) != "":
		return s, v.unhealthySuccessor(s)
	case r.CaughtUpSince.IsZero():
		return s, &Refusal{
			ReasonBehind,
			fmt.Sprintf("node %s can't lead because it has not caught up: "+
				"wait until it has (see chorale members list), or choose another node", id),
		}
	case v.wrongClock(id):
		return s, &Refusal{
			ReasonClock,
			fmt.Sprintf("node %s can't lead because its clock is %s that of most nodes: correct it, for example with NTP",
				id, apart(r.Shift-v.clocks.shift)),
		}
	}
	return s, nil
}

// unhealthySuccessor returns the refusal to make an unhealthy voter the leader.
func (v view) unhealthySuccessor(s raft.Server) error {
	advice := "repair that first"
	if v.condition(s) == Copying {
		advice = "wait until it has all"
	}
	return &Refusal{ReasonBehind, fmt.Sprintf(
		"node %s can't lead because it %s: %s (see chorale status)", s.ID, v.unhealthy(s), advice)}
}

// bestSuccessor returns the voter with the smallest lag. It prefers those in the best condition, then those with a
// correct clock, and then those with a faster disk if the leader's is slow. An unhealthy one is still better than none
// if the leader stops, or is faulty itself.
func (v view) bestSuccessor() (best raft.Server, err error) {
	if v.others(v.self) == 0 {
		return best, &Refusal{ReasonLastVoter, "there is no other voter: add one first"}
	}

	better := func(a, b raft.Server) bool {
		if v.condition(a) != v.condition(b) {
			return v.condition(a) > v.condition(b)
		}
		if wrong := v.wrongClock(a.ID); wrong != v.wrongClock(b.ID) {
			return !wrong
		}
		if faster := v.hasFasterDisk(a); faster != v.hasFasterDisk(b) {
			return faster
		}
		return v.reports[a.ID].Lag < v.reports[b.ID].Lag
	}

	for _, s := range v.servers {
		r := v.reports[s.ID]
		if s.ID == v.self || !v.stays(s) || !r.Fresh(v.now) || r.CaughtUpSince.IsZero() {
			continue
		}
		if best.ID == "" || better(s, best) {
			best = s
		}
	}

	if best.ID == "" {
		return best, &Refusal{ReasonBehind, "no other voter is alive and caught up: start or add one first"}
	}
	return best, nil
}

// known returns an error if a node is neither in Raft's configuration nor in the member list.
func (v view) known(id raft.ServerID) error {
	_, listed := v.list.Find(string(id))
	if _, ok := v.find(id); !ok && !listed {
		return v.unknown(id)
	}
	return nil
}

func (v view) unknown(id raft.ServerID) error {
	var ids []string
	for _, s := range v.servers {
		ids = append(ids, string(s.ID))
	}
	for _, m := range v.list {
		if !m.Removed {
			ids = append(ids, m.ID)
		}
	}

	slices.Sort(ids)
	return &Refusal{ReasonUnknown, fmt.Sprintf("there is no node %s: the members are %v", id, slices.Compact(ids))}
}

// longestSilent returns the member that has been silent the longest, and for how long. Silence before the leader's
// election or before the member joined doesn't count. The ID is "" if there is no other member.
func (v view) longestSilent(elected time.Time) (id raft.ServerID, longest time.Duration) {
	for _, s := range v.servers {
		if m, _ := v.list.Find(string(s.ID)); s.ID == v.self || m.Removed {
			continue
		}
		r := v.reports[s.ID]
		since := slices.MaxFunc([]time.Time{elected, r.Joined, r.Heard}, time.Time.Compare)
		if silent := v.now.Sub(since); id == "" || silent > longest {
			id, longest = s.ID, silent
		}
	}
	return id, longest
}
