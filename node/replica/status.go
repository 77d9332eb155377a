package replica

import (
	"strings"
	"time"

	"chorale/node/status"

	"github.com/hashicorp/raft"
)

var roles = map[raft.RaftState]status.Role{
	raft.Follower:  status.RoleFollower,
	raft.Candidate: status.RoleCandidate,
	raft.Leader:    status.RoleLeader,
	raft.Shutdown:  status.RoleStopped,
}

// Status returns the current status. It looks at all files, so don't call it for each request.
//
// Its readiness is stricter than Replica.Readiness, because a rolling restart stops the next node once all are ready.
// The node must also reach the leader's API (reach), be able to read all messages, have purged erased messages, and be
// one on which the quorum can rely. Only the leader knows the quorum, so that comes from its last health request.
func (r *Replica) Status() status.Status {
	job, _ := r.fsm.Job()
	s := status.Status{
		ID:                 r.settings.ID,
		Role:               status.RoleStarting,
		Leader:             r.raft.Elected(),
		Readiness:          r.Readiness(),
		View:               r.fsm.View(),
		Topics:             r.topics.Count(),
		Partitions:         r.topics.Partitions(),
		Tip:                r.tip.Stats(),
		WarmUp:             r.warmUp.Status(),
		History:            r.history.Stats(),
		Job:                job.Index,
		Mismatches:         r.mismatches.Load(),
		Scrub:              r.files.ScrubStatus(),
		Fetch:              r.files.FetchStatus(),
		Objects:            r.offloader.Status(),
		Disk:               r.space.Status(),
		Syncs:              r.env.LogSyncs(),
		NewestFeatures:     r.settings.Features,
		FeaturesWaitReason: r.voters.FeaturesWaitReason(),
	}
	s.ClockAhead, s.ClockWrong = r.clock.Status()
	s.Backlog, s.BacklogBytes = r.planner.Pending()
	s.MergeWaitReason = r.leaderHealthRequest().Compaction.WaitReason

	if r.raft.Started() {
		p := r.raft.Progress()
		s.Role = roles[p.State]
		s.Applied = r.raft.StateIndex()
		s.Last = p.Last
		s.Commit = p.Commit
		s.Term = p.Term
	}

	// These checks make the node unready, but don't make it refuse requests. The first one that fails is reported.
	if s.Readiness.Ready() {
		leader, _ := r.raft.Leader()
		s.Readiness = r.blockers.reach(leader)
	}
	if s.Readiness.Ready() {
		if lacking := r.files.Lacking(); lacking != "" {
			if s.Fetch.Left > 0 { // an ordinary copy, so no single file is of interest
				lacking = "it can't serve old messages until it has copied the missing files, in about " +
					s.Fetch.Left.Round(time.Second).String()
			}
			s.Readiness = status.NotReady(status.FilesMissing, lacking)
		}
	}
	if s.Readiness.Ready() && r.purger.Behind() {
		_, blocker := r.purger.Progress()
		why := strings.TrimSuffix("removing messages that were erased while it was down: "+blocker, ": ")
		s.Readiness = status.NotReady(status.Purging, why)
	}
	s.Quorum = r.leaderHealthRequest().Quorum
	if s.Readiness.Ready() {
		s.Readiness = r.quorumReadiness(&s)
	}

	s.Erasures, _ = r.fsm.Erasures()
	s.Problems = r.problems(&s)
	return s
}
