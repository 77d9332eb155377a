// Package replica runs Raft, the state machine and the background tasks of one node. Submit takes publishes.
//
// The package has no listeners: files, network and clock are passed in, so a simulation can run many replicas in
// one process.
package replica

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
	"chorale/internal/pace"
	"chorale/internal/topic"
	"chorale/membership/voters"
	"chorale/node/consensus"
	"chorale/node/consensus/raftlog"
	"chorale/node/recovery"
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
	// LeaderEnd calls Replica.LeaderEnd on the leader.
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

	watchdog  *raftlog.Watchdog
	raft      *consensus.Node
	queued    *semaphore.Weighted // bytes of submitted batches that have no result yet
	share     share.Node
	full      atomic.Pointer[error] // why this leader refuses batches; see watchDisks
	backlog   atomic.Int64          // ranges that wait for compaction, as the leader counts them
	failedJob atomic.Pointer[failedJob]

	files      *repair.Keeper
	cold       *cold.Client // nil without an object store
	space      *disk.SpaceMonitor
	builds     *builds
	warmUp     *warmUp
	emptied    emptiedCache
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
)

// Open creates a replica and opens its data files. Call Run to start the replica.
func Open(s Settings, env Environment) (*Replica, error) {
	s = s.withDefaults()
	if err := s.Compaction.Validate(); err != nil {
		return nil, fmt.Errorf("compaction: %w", err)
	}
	if env.Wall == nil {
		env.Wall = time.Now
	}
	r := &Replica{
		settings: s,
		env:      env,
		log:      env.Log,
		topics:   topic.NewTable(),
		tip:      tip.New(s.TipBytes),
		clock:    voters.NewClock(env.Wall, env.Log.Named("clock")),
		watchdog: raftlog.NewWatchdog(),
		queued:   semaphore.NewWeighted(s.QueueBytes),
		builds:   newBuilds(),
	}
	r.replayed, r.setReplayed = context.WithCancel(context.Background())
	r.caughtUp, r.setCaughtUp = context.WithCancel(context.Background())
	r.mayFree, r.setMayFree = context.WithCancel(r.caughtUp)
	r.life, r.stop = context.WithCancelCause(context.Background())
	if err := r.openFiles(); err != nil {
		return nil, err
	}
	fsm := raftfsm.New(raftfsm.Options{
		Topics: r.topics, Tip: r.tip, History: r.history, Halt: r.Fail, Mismatch: r.mismatch, Features: s.Features,
		Forgot: r.emptied.clear, OutcomeWindow: s.OutcomeWindow, Published: r.share.Note,
	})
	r.fsm = &stateMachine{FSM: fsm, restored: func() { r.warmUp.tipEmptied() }}
	r.raft = consensus.New(consensus.Options{
		ID:            s.ID,
		Config:        s.Raft,
		Logs:          env.Logs,
		Stable:        env.Stable,
		Snapshots:     env.Snapshots,
		Transport:     env.Transport,
		State:         r.fsm,
		StateBytes:    func() int64 { return r.history.Stats().MemoryBytes },
		SnapshotBytes: s.SnapshotBytes,
		Space:         r.space.Status,
		Now:           r.clock.Now,
		Committed:     env.Committed,
		CommitIndex:   env.CommitIndex,
		Unique:        env.Unique,
		Stopping:      r.life.Done(),
		Fail:          r.Fail,
		Watchdog:      r.watchdog,
		Log:           r.log,
	})
	r.warmUp = newWarmUp(recovery.Source{History: r.history, Tip: r.tip, Topics: r.topics}, r.raft.Pause, r.caughtUp.Done(), r.log.Named("tip"))
	r.voters = voters.New(voters.Options{
		Node: member{r}, Raft: r.raft, ID: s.ID, Incarnation: s.Incarnation, Run: s.Run, Features: s.Features,
		Clock: r.clock, Steady: s.Steady, RemoveDead: s.RemoveDead, Log: r.log.Named("members"),
	})
	return r, nil
}

func (r *Replica) openFiles() (err error) {
	s, watched := r.settings, r.watchdog.Files(r.env.Files)
	var remote segments.Cold
	if r.env.Objects != nil {
		if r.cold, err = cold.New(r.env.Objects, watched, s.ObjectCacheBytes); err != nil {
			return err
		}
		remote = r.cold
	}
	r.history, err = segments.Open(segments.Options{
		Go: func(f func()) { go f() }, Pace: pace.New, AfterFunc: time.AfterFunc, Processors: r.idleProcessors,
		WindowBytes: max(segments.DefaultWindowBytes, windowBytesPerProcessor*int64(runtime.GOMAXPROCS(0))),
		FS:          watched, Dir: Dir, Topics: r.topics, Cold: remote, MaxSealed: maxSealed, Replayed: r.replayed.Done(),
		Builders: s.Builders,
		Warn: func(err error) {
			r.log.Error("a data file is missing or damaged: fetching it from another node", "error", err)
		},
	})
	if err != nil {
		return fmt.Errorf("open the data files: %w", err)
	}
	r.space = disk.NewSpaceMonitor(r.env.Space, r.history.Unwritten, s.DiskReserve, r.log)
	r.files, err = repair.New(repair.Options{
		History: r.history, Builds: r.builds, Peers: r.env.Peers, FetchRate: s.FetchRate,
		Current: func() bool { return r.raft.AppliedAll() },
		Root:    watched, Dir: Dir, Log: r.log, ScrubEvery: s.ScrubEvery, ScrubRate: s.ScrubRate, CaughtUp: r.caughtUp.Done(),
		MayFree: r.mayFree.Done(), Store: r.storeOptions(),
	})
	return err
}

// Fail stops the replica at once, without handing over leadership. Call it when something that the replica
// depends on has failed. Run returns the first error.
func (r *Replica) Fail(err error) { r.stop(err) }

func (r *Replica) mismatch(err error) {
	r.mismatches.Add(1)
	r.log.Error("a file built here differs from the cluster's: fetching the right one", "error", err)
}

// Bootstrap writes the first configuration of a new cluster; see consensus.Node.Bootstrap.
func (r *Replica) Bootstrap(c raft.Configuration) error { return r.raft.Bootstrap(c) }

// SetAdmission sets the index of the entry that added this node; see consensus.Node.SetJoinIndex.
func (r *Replica) SetAdmission(index uint64) { r.raft.SetJoinIndex(index) }

// Passive reports whether another process may still turn out to run as this node; see Environment.Unique.
func (r *Replica) Passive() bool { return r.raft.Passive() }
