package replica

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/status"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file decides whether a node is ready. There are three levels, and each includes the one before:
//
//  1. ClusterReadiness: the node is an up-to-date member of its cluster.
//  2. Readiness: it can serve clients. Otherwise it refuses their requests.
//  3. The readiness in Replica.Status: it can read all messages, and the cluster could rely on it if another node were
//     stopped. This is the "ready" of /readyz and chorale status, for which a rolling restart waits.
//
// For example, a new node that has the log, but still lacks old messages, is at level 2. It accepts publishes and
// serves new messages, but an operator must not stop the next node yet.

const (
	catchUpCheck = 50 * time.Millisecond
	// catchUpLag is how often a starting node raises its goal to the leader's newest commit index.
	catchUpLag = 2 * time.Second
	// contactWait is how long a follower stays ready without contact with a leader.
	contactWait = 3 * time.Second
)

// Blockers collects the problems, and the reasons for not being ready, that other parts of the node find. The zero
// value has none. It is safe for concurrent use.
type Blockers struct {
	joining   atomic.Pointer[status.Readiness]
	unreached atomic.Pointer[unreachedLeader]
	problems  sync.Map // from status.Kind to []status.Problem
}

// unreachedLeader says why the API of a leader can't be called.
type unreachedLeader struct {
	id  raft.ServerID
	why string
}

// SetJoining says why the node must not run Raft yet. The reason is "" when Raft may run.
func (o *Blockers) SetJoining(why string) {
	if why == "" {
		o.joining.Store(nil)
		return
	}
	o.joining.Store(new(status.NotReady(status.Joining, why)))
}

// SetLeaderUnreached says why the API of a leader can't be called, or is given "" if it can. That only counts while
// the same node leads. The leader learns of it too, and hands over if a majority says so.
func (o *Blockers) SetLeaderUnreached(leader raft.ServerID, why string) {
	o.unreached.Store(&unreachedLeader{leader, why})
}

// reach returns whether the node can call the given leader.
func (o *Blockers) reach(leader raft.ServerID) status.Readiness {
	if u := o.unreached.Load(); u != nil && u.id == leader && u.why != "" {
		return status.NotReady(status.LeaderUnreached, u.why)
	}
	return status.Readiness{}
}

// Blockers returns the place where other parts of the node report what the replica can't find by itself.
func (r *Replica) Blockers() *Blockers { return &r.blockers }

// Readiness says whether this node can serve clients (level 2 above). It is cheap enough for each request.
func (r *Replica) Readiness() status.Readiness {
	if joining := r.blockers.joining.Load(); joining != nil {
		return *joining
	}
	if err := r.env.LogShortage(); err != nil {
		return status.NotReady(status.LogFull, fmt.Sprintf("it can't store new messages: %v", err))
	}
	return r.ClusterReadiness()
}

// ClusterReadiness is the part of Readiness that says whether this node is an up-to-date member of its cluster.
func (r *Replica) ClusterReadiness() status.Readiness {
	ready := r.memberReadiness()
	if ready.Reason != status.NoLeader && ready.Reason != status.NoCluster {
		return ready
	}

	// A closed Raft port looks like an election that never ends. The health requests of the leader tell the two apart,
	// because they arrive at the API port. This also works for a new node, which knows nothing about its cluster yet.
	switch {
	case r.progress.raftClosed.Load() >= leaderlessChecks:
		ready.Text = "the leader reaches its API, but not its Raft port at " + r.env.RaftAddress +
			": check its --raft-addr and --advertise, and the firewall"
	case ready.Reason == status.NoLeader && r.progress.leaderless.Load() >= leaderlessChecks:
		ready.Text += ": check that a majority of the voters is running, " +
			"and that they can reach each other's Raft ports, such as " + r.env.RaftAddress
	}
	return ready
}

// memberReadiness is ClusterReadiness without the advice about Raft ports.
func (r *Replica) memberReadiness() status.Readiness {
	switch {
	case r.life.Err() != nil:
		if err := r.failure(); err != nil {
			return status.NotReady(status.Stopping, fmt.Sprintf("shutting down: %v", err))
		}
		return status.NotReady(status.Stopping, "shutting down")
	case !r.raft.Started():
		return status.NotReady(status.Starting, "starting")
	case r.voters.Removed():
		return status.NotReady(status.Removed, (&voters.RemovedError{ID: r.settings.ID}).Error())
	case len(r.raft.Servers()) == 0:
		return status.NotReady(status.NoCluster, "waiting to become part of a cluster")
	case r.raft.Passive():
		// Another process may run with a copy of this data directory. Until that is ruled out, Raft is passive: the node
		// neither votes nor helps to commit, because the two processes could otherwise vote twice under one ID.
		return status.NotReady(status.Passive, "making sure that no other process runs as this node")
	case !r.CaughtUp():
		return r.replay().readiness()
	case r.fsm.Cluster() == (raftfsm.ClusterID{}):
		return status.NotReady(status.NoCluster, "waiting for the cluster to be bootstrapped")
	}

	switch d := r.raft.SinceContact(); {
	case d == math.MaxInt64:
		return status.NotReady(status.NoLeader, "waiting for a leader")
	case d > contactWait:
		return status.NotReady(status.NoLeader, fmt.Sprintf("no contact with a leader for %v", d.Round(time.Second)))
	case r.Behind():
		const why = "it has fallen more than %v behind the other nodes: check its disk, its CPU load and its network"
		return status.NotReady(status.Behind, fmt.Sprintf(why, lagChecks*checkEvery))
	}
	return status.Readiness{}
}

// quorumReadiness says whether the quorum could rely on this node if another one were stopped. It is the last check of
// level 3, because a rolling restart stops the next node as soon as all are ready.
func (r *Replica) quorumReadiness(s *status.Status) status.Readiness {
	m, listed := r.State().Members().Find(string(s.ID))
	votes := slices.Contains(voters.Of(r.raft.Servers()), s.ID)
	awaitsPromotion := !votes && (m.Voter || !listed)
	noHealthRequests := r.progress.unasked.Load() > unaskedChecks

	// If nothing answered at the node's previous address, the original may only be cut off, and this process may run on
	// a copy of its data directory. The leader rules that out when it records this process in the member list.
	mayBeOutdatedCopy := r.mayBeCopy && m.StartID != r.settings.StartID

	// If too few voters work, publishing has stopped anyway. A node with a full disk then stays ready, because readers
	// and chorale retention set still need it.
	fullFollower := votes && s.Disk.Low && s.Role != status.RoleLeader
	othersCanPublish := s.Quorum.Working() >= s.Quorum.Majority()

	var why string
	switch behind := r.fallsBehind(); {
	case behind != "":
		why = "it " + behind + ": check its disk, its CPU load and its network"
	case noHealthRequests:
		why = "the leader doesn't reach its API: check its --advertise and --api-addr, and the firewall"
	case mayBeOutdatedCopy:
		why = "nothing answers at the node's previous address, and the leader hasn't confirmed yet that this data " +
			"directory is the node's newest copy"
	case awaitsPromotion:
		why = "it doesn't vote yet: the leader promotes it to a voter when it has caught up with the log, " +
			"and most voters have all data files"
	case fullFollower && othersCanPublish:
		why = "its disk is nearly full, so the cluster needs the other voters"
	default:
		return status.Readiness{}
	}
	return status.NotReady(status.NotCounted, why)
}

// fallsBehind says why this node doesn't keep up with the log, as the rest of a sentence about it, or returns "".
// Due, from the leader's health request, is an index that was committed lagChecks seconds earlier.
func (r *Replica) fallsBehind() string {
	if slow := cmp.Or(r.env.LogSlow(), r.watchdog.Slow()); slow != "" {
		return "waits for its disk (" + slow + ")"
	}
	if w := r.progress.lastRequest.Load(); w != nil && w.Sender == r.raft.Elected() && r.raft.Progress().Applied < w.Due {
		return fmt.Sprintf("is more than %v behind the leader", lagChecks*checkEvery)
	}
	return ""
}

// catchUp waits until this node has applied the log. Then it serves clients and merges, even if it lacks older files.
func (r *Replica) catchUp(ctx context.Context) error {
	var goal uint64 // the leader's commit index at goalTime
	var goalTime time.Time
	for wait.Sleep(ctx, catchUpCheck) && r.caughtUp.Err() == nil {
		if r.raft.Replayed() {
			r.setReplayed()
		}

		// A node normally deletes leftover files only after it has caught up. With a full disk, it may need their space
		// to catch up. It may then begin as soon as it has replayed enough of its own log to know which files it needs.
		knowsItsFiles := r.replayed.Err() != nil || r.ServesStale()
		if r.space.Status().Low && knowsItsFiles {
			r.allowFileDeletion()
		}

		commit := r.raft.CommitIndex() // it covers only the entries that have arrived
		if r.raft.Elected() == "" || !r.raft.AppliedAll() || r.replayed.Err() == nil {
			continue
		}

		// The leader's commit index keeps moving under load, so the node only has to reach a recent value.
		if goal == 0 || time.Since(goalTime) > catchUpLag {
			goal = r.raft.LeaderCommit()
			goalTime = time.Now()
		}
		if goal > 0 && commit >= goal && !r.raft.Passive() {
			r.setCaughtUp()
		}
	}
	return nil
}

// CaughtUp reports whether this node has caught up with its cluster at least once since it started.
func (r *Replica) CaughtUp() bool { return r.caughtUp.Err() != nil }

// HasHistory reports whether this node can read all messages of its manifest.
func (r *Replica) HasHistory() bool { return r.history.Readable() }

// Revocations returns the revoked certificates. The list that an earlier process has saved counts if it is newer, but
// only until this node has caught up: a damaged or foreign list must not hide later revocations.
func (r *Replica) Revocations(saved *access.Revocations) *access.Revocations {
	if r.CaughtUp() {
		saved = nil
	}
	policy, _ := r.fsm.Access()
	return policy.Revocations().OrNewer(saved)
}

// ServesStale reports whether this node can serve readers that accept outdated results. The node needs no leader for
// that, but it must have applied everything that it knew to be committed when it started. See
// node/recovery/DESIGN.md.
func (r *Replica) ServesStale() bool {
	v := r.fsm.View()
	known := r.env.CommitIndex
	current := r.CaughtUp() || (known > 0 && v.Index >= known)
	running := r.raft.Started() && r.life.Err() == nil
	return current && running && v.Genesis.Cluster != raftfsm.ClusterID{} && !r.voters.Removed()
}

// replay is how far a starting node has got with the log.
type replay struct {
	// These are Raft indexes. The node has started with a snapshot at from, and must reach goal.
	from, applied, goal uint64

	knowsLeader, leads bool
}

func (r *Replica) replay() replay {
	p := replay{
		from:        r.replayFrom.Load(),
		applied:     r.raft.StateIndex(),
		goal:        max(r.env.CommitIndex, r.raft.CommitIndex(), r.raft.LeaderCommit()),
		knowsLeader: r.raft.Elected() != "",
		leads:       r.raft.IsElected(),
	}
	if p.leads { // it will commit its whole log
		p.goal = r.raft.Progress().Last
	}
	return p
}

// readiness says what the node is waiting for.
func (p replay) readiness() status.Readiness {
	replaying := p.applied < p.goal
	switch {
	case !p.knowsLeader && replaying:
		return status.NotReady(status.NoLeader, "waiting for a leader, and "+p.progress())
	case !p.knowsLeader:
		return status.NotReady(status.NoLeader, "waiting for a leader")
	case replaying:
		return status.NotReady(status.CatchingUp, p.progress())
	case p.leads:
		return status.NotReady(status.CatchingUp, "taking over as the leader")
	}
	return status.NotReady(status.CatchingUp, "waiting for the leader's newest messages")
}

// progress describes an unfinished replay. Its percentage leaves out the snapshot, or a node with a long history would
// always begin at 99 %.
func (p replay) progress() string {
	from := min(p.from, p.applied)
	return fmt.Sprintf("catching up: %d %% of the log, applied index %d of %d",
		100*(p.applied-from)/(p.goal-from), p.applied, p.goal)
}
