// Package replica runs Raft, the state machine and the background tasks of one node. Submit takes publishes.
//
// The package has no listeners: files, network and clock are passed in, so a simulation can run many replicas in
// one process.
package replica

import (
	"context"
	"runtime"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
	"chorale/internal/topic"
	"chorale/membership/voters"
	"chorale/node/compaction"
	"chorale/node/consensus"
	"chorale/node/consensus/raftlog"
	"chorale/node/leader"
	"chorale/node/recovery/subscription"
	"chorale/node/repair"
	"chorale/node/service/share"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
)

// Environment is what a replica runs on: the files, log and network of a real node, or those of a simulation.
type Environment struct {
	Files disk.FS // root of the data files
	Logs  raft.LogStore
	// Committed, if not nil, is called with the index of each entry that is applied.
	Committed func(index uint64)
	// CommitIndex is the commit index that an earlier run of the node saved on disk; see Committed.
	CommitIndex uint64
	Stable      raft.StableStore
	Snapshots   raft.SnapshotStore
	Transport   consensus.Transport
	Peers       Peers
	Log         hclog.Logger
	// Unique is closed when it is known that no other process runs as this node. Until then, the replica is passive: it catches
	// up, but it doesn't vote, help to commit, or become ready. If Unique is nil, the replica is never passive.
	Unique <-chan struct{}
	// Objects is the object store, or nil.
	Objects objects.Store
	// Wall is the wall clock, time.Now if nil.
	Wall func() time.Time
	// Space returns the space on the disk that holds the files, log and snapshots. If Space is nil, the disk is never full.
	Space func() (disk.Space, error)
}

// Peers calls other nodes. It is safe for concurrent use.
type Peers interface {
	// Submit calls SubmitLocal on the leader, and passes the answer to the callback "done" exactly once. If a batch definitely
	// didn't reach the leader, it fails with ErrUnavailable. Other unanswered batches fail with ErrUnknown. Batches sent to the
	// same node keep their order. The caller must not change the batch until the callback runs.
	Submit(ctx context.Context, leader raft.ServerID, by Publisher, batch []byte, done func([]raftfsm.Outcome, error))
	repair.Peers
	// Health returns the status of another node. If the caller is the leader, the call also carries the cluster's time.
	Health(ctx context.Context, id raft.ServerID, leader voters.SentClock) (voters.Health, error)
	// LeaderEnd calls leader.Calls.End on the leader.
	LeaderEnd(ctx context.Context, leader raft.ServerID) (uint64, error)
}

// Replica is the Raft state machine of one node, with its log and files. It is safe for concurrent use.
type Replica struct {
	settings Settings
	env      Environment
	log      hclog.Logger

	topics  *topic.Table
	tip     *tip.Tip
	history *segments.History
	fsm     *stateMachine
	voters  *voters.Voters
	clock   *voters.Clock

	watchdog *raftlog.Watchdog
	raft     *consensus.Node
	queued   *semaphore.Weighted // bytes of submitted batches that have no result yet
	share    share.Node
	pressure compaction.Pressure
	duties   *leader.Duties
	calls    *leader.Calls

	files      *repair.Keeper
	cold       *cold.Client // nil without an object store
	space      *disk.SpaceMonitor
	builds     *compaction.Builds
	builder    *compaction.Builder
	limits     *compaction.Limits
	warmUp     *warmUp
	stream     *subscription.Stream
	mismatches atomic.Int64

	// These contexts serve as one-time signals. r.replayed is canceled when the log of earlier runs is applied. r.caughtUp
	// is canceled when the replica can serve clients.
	replayed, caughtUp       context.Context
	setReplayed, setCaughtUp context.CancelFunc
	// mayFree is canceled when the replica may delete leftover and uploaded files. That is when it has caught up, or earlier if
	// it needs the space to catch up.
	mayFree    context.Context
	setMayFree context.CancelFunc
	// life ends when the replica begins to stop. Its cause says why.
	life context.Context
	stop context.CancelCauseFunc
}

// Dir is the directory of the data files below the root of Environment.Files.
const Dir = "segments"

const (
	// maxSealed is how many memtables may wait to be written to segments. Each takes about SegmentBytes of memory, and adds
	// the same amount to a snapshot.
	maxSealed = 2
	// maxBuilders limits the default of Settings.Builders. Each builder after the first lets one more memtable wait.
	// Four write about as fast as one goroutine can apply the log, and their memtables fit into maxMemtables.
	maxBuilders = 4
	// maxMemtables is how many memtables the leader may have before publishers must wait. A memtable stays in memory until a
	// majority has written it to a segment file, so a slow node can make memtables pile up.
	maxMemtables = 8
	// windowBytesPerProcessor scales segments.Options.WindowBytes, so that readers of all topics can keep each processor busy.
	windowBytesPerProcessor = 64 << 20
	// publishPause is how long after the last message the processors count as idle.
	publishPause = time.Second
)

// Stream returns the stream, for subscriptions.
func (r *Replica) Stream() *subscription.Stream { return r.stream }

// AsLeader returns the calls that only the leader can answer.
func (r *Replica) AsLeader() *leader.Calls { return r.calls }

// Fail stops the replica at once, without handing over leadership. Call it when something that the replica
// depends on has failed. Run returns the first error.
func (r *Replica) Fail(err error) { r.stop(err) }

// Bootstrap writes the first configuration of a new cluster; see consensus.Node.Bootstrap.
func (r *Replica) Bootstrap(c raft.Configuration) error { return r.raft.Bootstrap(c) }

// SetAdmission sets the index of the entry that added this node; see consensus.Node.SetJoinIndex.
func (r *Replica) SetAdmission(index uint64) { r.raft.SetJoinIndex(index) }

// Passive reports whether another process may still turn out to run as this node; see Environment.Unique.
func (r *Replica) Passive() bool { return r.raft.Passive() }

// idleProcessors returns how many processors subscriptions may use to decode blocks in parallel. While messages are being
// published, that is half of them.
func (r *Replica) idleProcessors() int {
	if time.Since(r.LastPublish()) <= publishPause {
		return runtime.GOMAXPROCS(0) / 2
	}
	return runtime.GOMAXPROCS(0)
}
