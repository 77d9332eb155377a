package replica

import (
	"context"
	"fmt"
	"strings"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/membership/voters"
	"chorale/node/repair"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

const (
	catchUpCheck = 50 * time.Millisecond
	// catchUpLag is how often a starting node raises its goal to the leader's newest commit index.
	catchUpLag = 2 * time.Second
	// contactWait is how long a follower stays ready without contact with a leader.
	contactWait = 3 * time.Second
)

// catchUp waits until this node has applied the log and has all files. Then the node is ready for clients.
func (r *Replica) catchUp(ctx context.Context) error {
	var goal uint64 // the leader's commit index at the time "since"
	var since time.Time
	for wait.Sleep(ctx, catchUpCheck) && r.caughtUp.Err() == nil {
		if r.raft.Replayed() {
			r.setReplayed()
		}
		if r.space.Status().Low && (r.replayed.Err() != nil || r.ServesStale()) {
			r.setMayFree()
		}
		commit := r.raft.CommitIndex() // it covers only the entries that have arrived
		if r.raft.Elected() == "" || !r.raft.AppliedAll() || r.replayed.Err() == nil {
			continue
		}
		if time.Since(since) > catchUpLag {
			goal, since = r.raft.LeaderCommit(), time.Now()
		}
		if commit >= goal && !r.files.Progressing() && !r.raft.Passive() {
			r.setCaughtUp()
		}
	}
	return nil
}

// CaughtUp reports whether this node has caught up with its cluster at least once since it started.
func (r *Replica) CaughtUp() bool { return r.caughtUp.Err() != nil }

// NotReady returns why this node can't serve clients, or "" if it can.
func (r *Replica) NotReady() string {
	switch {
	case r.life.Err() != nil:
		if err := r.failure(); err != nil {
			return fmt.Sprintf("shutting down: %v", err)
		}
		return "shutting down"
	case !r.raft.Started():
		return "starting"
	case r.voters.Removed():
		return (&voters.RemovedError{ID: r.settings.ID}).Error()
	case len(r.raft.Servers()) == 0:
		return "waiting to become part of a cluster"
	case r.raft.Passive():
		return "making sure that no other process runs as this node"
	case r.caughtUp.Err() == nil:
		if r.raft.Elected() == "" {
			return "waiting for a leader"
		}
		if s := r.files.FetchStatus(); s.Missing > 0 {
			return "fetching files: " + s.String()
		}
		p := r.raft.Progress()
		return replayProgress(p.Applied, max(p.Commit, r.raft.LeaderCommit()))
	case r.fsm.Cluster() == (raftfsm.ClusterID{}):
		return "waiting for the cluster to be bootstrapped"
	}
	if d := r.raft.SinceContact(); d > contactWait {
		return fmt.Sprintf("no contact with a leader for %v: check that it can reach a majority of the voters", d.Round(time.Second))
	}
	return ""
}

// Status describes a replica for operators and metrics.
type Status struct {
	ID           raft.ServerID
	State        string // leader, follower, candidate, starting or stopped
	Leader       raft.ServerID
	View         raftfsm.View
	Topics       uint32
	Partitions   uint32 // topic partitions
	Tip          tip.Stats
	WarmUp       WarmUpStatus
	History      segments.Stats
	Job          uint64 // index of the active compaction job, or 0
	Backlog      int    // ranges that wait for compaction
	BacklogBytes int64  // their size
	Mismatches   int64  // files built here that differed from the cluster's
	Scrub        repair.ScrubStatus
	Fetch        repair.FetchStatus
	Objects      repair.ObjectStatus
	// NewestFeatures is the highest feature level that this version knows. FeaturesHeld says why that level isn't in use.
	NewestFeatures raftfsm.FeatureLevel
	FeaturesHeld   string
	// ClockAhead is how far this node's clock is ahead of the cluster's time. ClockWrong describes what is wrong with the
	// clock, or is "" if the clock is fine.
	ClockAhead time.Duration
	ClockWrong string
	Disk       disk.SpaceStatus
	// Raft's applied index, last index, commit index and current term.
	Applied, Last, Commit, Term uint64
}

// Status returns the current status. The fields are not read atomically, so they may be slightly inconsistent.
func (r *Replica) Status() Status {
	s := Status{
		ID: r.settings.ID, State: "starting", View: r.fsm.View(),
		Topics: r.topics.Count(), Partitions: r.topics.Partitions(),
		Tip: r.tip.Stats(), WarmUp: r.warmUp.Status(), History: r.history.Stats(),
		Mismatches: r.mismatches.Load(), Scrub: r.files.ScrubStatus(), Fetch: r.files.FetchStatus(),
		NewestFeatures: r.settings.Features, FeaturesHeld: r.voters.FeaturesHeld(),
		Disk: r.space.Status(), Objects: r.files.ObjectStatus(),
	}
	s.ClockAhead, s.ClockWrong = r.clock.Status()
	s.Backlog, s.BacklogBytes = r.limits.Backlog()
	job, _ := r.fsm.Job()
	s.Job = job.Index
	if r.raft.Started() {
		p := r.raft.Progress()
		if s.State = strings.ToLower(p.State.String()); p.State == raft.Shutdown {
			s.State = "stopped"
		}
		s.Leader = r.raft.Elected()
		s.Applied, s.Last, s.Commit, s.Term = p.Applied, p.Last, p.Commit, p.Term
	}
	return s
}

// replayProgress describes how much of the log a starting node has applied.
func replayProgress(applied, commit uint64) string {
	if applied >= commit {
		return "waiting for the leader's newest messages"
	}
	return fmt.Sprintf("catching up: %d %% of the log, applied index %d, committed %d", 100*applied/commit, applied, commit)
}

// ServesStale reports whether this node can serve readers that accept outdated results. The node needs no leader for that,
// but it must have applied everything that it knew to be committed when it started. See
// docs/decisions/stale-reads.md.
func (r *Replica) ServesStale() bool {
	v, known := r.fsm.View(), r.env.CommitIndex
	current := r.CaughtUp() || known > 0 && v.Index >= known
	return current && r.raft.Started() && r.life.Err() == nil && v.Genesis.Cluster != raftfsm.ClusterID{} && !r.voters.Removed()
}
