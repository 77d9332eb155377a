// Package status describes a node at one moment: whether it is ready, its role, and the numbers that operators see. It
// has only values. The replica produces them, and they never change afterwards.
package status

import (
	"time"

	"chorale/internal/disk"
	"chorale/membership/voters"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica/offload"
	"chorale/node/replica/repair"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

// Status describes a node for operators and metrics. Its fields are not read atomically, so they may be slightly
// inconsistent. It is immutable, and so is what it points to.
type Status struct {
	ID     raft.ServerID
	Role   Role
	Leader raft.ServerID
	// Readiness says why clients should prefer other nodes. It can have any Reason, also those with which the node
	// still serves.
	Readiness Readiness
	// Problems lists what an operator should know about this node and its cluster, the worst first.
	Problems []Problem
	// Quorum says how many voters are healthy. It is zero if the node has no recent health request from a leader.
	Quorum voters.Quorum

	View       raftfsm.View
	Topics     uint32
	Partitions uint32 // topic partitions
	Tip        tip.Stats
	WarmUp     WarmUp

	History         segments.Stats
	Job             uint64 // index of the newest active compaction job, or 0
	Backlog         int    // ranges that wait for compaction; see compaction.Planner.Pending
	BacklogBytes    int64  // their size
	MergeWaitReason string // see compactor.Pressure.WaitReason
	Mismatches      int64  // files built here that differed from the cluster's
	Scrub           repair.ScrubStatus
	Fetch           repair.FetchStatus
	Objects         offload.Status
	Disk            disk.SpaceStatus
	Syncs           raftlog.SyncStats
	Erasures        raftfsm.Erasures

	// NewestFeatures is the highest feature level that this version knows. FeaturesWaitReason says why it isn't in use.
	NewestFeatures     raftfsm.FeatureLevel
	FeaturesWaitReason string

	// ClockAhead is how far this node's clock is ahead of the cluster's time. ClockWrong describes what is wrong with
	// the clock, or is "" if the clock is fine.
	ClockAhead time.Duration
	ClockWrong string

	// Raft's applied index, last index, commit index and current term.
	Applied, Last, Commit, Term uint64
}

// Role is what a node does in Raft. The values appear in the API.
type Role string

// The roles of a node.
const (
	RoleStarting  Role = "starting"
	RoleFollower  Role = "follower"
	RoleCandidate Role = "candidate"
	RoleLeader    Role = "leader"
	RoleStopped   Role = "stopped"
	RoleDraining  Role = "draining" // an operator has told the node to stop
	RoleRefused   Role = "refused"  // the node must not run with its data directory
)

// WarmUp describes how far the node has refilled its tip from the data files, for example after a restart.
type WarmUp struct {
	// From is the first seq that the warm-up loads. At is the seq that it has reached. Both are 0 if none is running.
	From, At uint64
	Done     int // how many warm-ups succeeded
}
