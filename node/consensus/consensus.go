// Package consensus runs hashicorp/raft for one node. It turns batches and commands into log entries, tracks the
// leader, takes snapshots and changes the configuration. Everything that wraps or corrects the library is here or in
// package raftlog; DESIGN.md lists the workarounds.
package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// These limits bound the steps of a shutdown.
const (
	resultsWait = 2 * time.Second // for the results of entries in flight
	changeWait  = time.Second     // for an unfinished change of the configuration
	// forever is longer than a shutdown takes.
	forever = time.Hour
)

// Options configure a Node.
type Options struct {
	ID raft.ServerID
	// StartID is the random ID of this start of the node. Other nodes remember how much of the log each process has
	// stored, to recognize old copies of a data directory (Node.StoredIndex). It can be 0 in tests.
	StartID members.StartID
	// Config is usually DefaultConfig(). LocalID and Logger are replaced.
	Config    *raft.Config
	Logs      raft.LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore
	Transport Transport

	State State
	// StateBytes estimates the size of a snapshot of State.
	StateBytes func() int64
	// SnapshotBytes is how much log is written between snapshots, unless the topics in a snapshot take more.
	SnapshotBytes int64
	// Space describes the disk that holds the log and the snapshots.
	Space func() disk.SpaceStatus
	// CheckDisks returns an error if a log of this size leaves no room for another entry, apart from the disk reserve. The
	// error wraps failure.ErrUnavailable and ErrDisksFull.
	CheckDisks func(raftfsm.LogSize) error
	// Now returns the time that the leader gives an entry with messages.
	Now func() raftfsm.Clock

	// Committed, if not nil, is called with the index of each entry that is applied.
	Committed func(index uint64)
	// CommitIndex is the commit index that an earlier process of the node saved on disk; see Committed.
	CommitIndex uint64
	// Unique is closed when it is known that no other process runs as this node. Until then, the node is passive: it
	// catches up, but it doesn't vote or help to commit. If Unique is nil, the node is never passive.
	Unique <-chan struct{}

	// Stopping is closed when the node begins to stop. Fail makes it stop because of an error.
	Stopping <-chan struct{}
	Fail     func(error)
	// UnappliedBytes roughly limits the memory of the committed entries that wait to be applied, and that of the entries
	// on their way to a follower. 0 means no limit.
	UnappliedBytes int64
	Log            hclog.Logger
}

// Node is one node's part in the consensus. It is safe for concurrent use.
//
// Call Start, then Run. To stop the node, end the context of Run, and call Drain and then Shutdown. The methods that
// only read also work before Start.
type Node struct {
	options Options
	log     hclog.Logger

	fsm        *stateMachine
	transport  *raftTransport
	logs       *retainingLog
	committer  *committer
	leadership *leadership
	changes    changes

	joinIndex uint64 // the entry that added this node to the cluster, or 0; see SetJoinIndex
	// previousEnd is the last index of the log at startup. Earlier processes applied no entry after this index.
	previousEnd   uint64
	leaderCommit  leaderCommit
	reconfiguring sync.Mutex    // held by reconfigure
	answered      chan struct{} // closed when the committer has given its last result

	starting sync.Mutex                // held by Start and Bootstrap, which both use Raft's log
	raft     atomic.Pointer[raft.Raft] // nil until Raft has started
}

// New returns a node that hasn't started.
func New(o Options) *Node {
	n := &Node{
		options:    o,
		log:        o.Log,
		fsm:        &stateMachine{state: o.State, mu: disk.NewIOLock(), committed: o.Committed},
		leadership: newLeadership(),
		answered:   make(chan struct{}),
	}
	n.fsm.gate.stopping = o.Stopping

	n.transport = newRaftTransport(provingTransport{o.Transport, n})
	n.logs = &retainingLog{
		LogStore:   o.Logs,
		needed:     func() []uint64 { return n.transport.places.needed(n.transport.term.Load()) },
		limit:      n.retainLimit,
		truncating: disk.NewIOLock(),
	}
	n.transport.signAs(o.ID, o.StartID)
	n.transport.replicates = n.replicates
	n.transport.logs = o.Logs

	n.committer = newCommitter(o.Now, o.Fail, n.transport.commit)
	n.committer.writeTime = &n.transport.writeTime
	return n
}

// running returns the Raft instance, or nil if Raft hasn't started yet.
func (n *Node) running() *raft.Raft { return n.raft.Load() }

// Bootstrap writes the first configuration of a new cluster. It returns raft.ErrCantBootstrap if the node has
// a log already.
func (n *Node) Bootstrap(c raft.Configuration) error {
	n.starting.Lock()
	defer n.starting.Unlock()
	if raftNode := n.running(); raftNode != nil {
		return raftNode.BootstrapCluster(c).Error()
	}

	o := n.options
	return raft.BootstrapCluster(n.raftConfig(), o.Logs, o.Stable, o.Snapshots, o.Transport, c)
}

// ErrLogFailed means that Raft couldn't start because of its log. The log has reported the cause.
var ErrLogFailed = errors.New("its log failed")

// Start starts Raft, which restores the state from the newest snapshot.
func (n *Node) Start() error {
	n.transport.preVoteRetry = preVoteRetry(n.options.Config.HeartbeatTimeout)
	n.starting.Lock()
	defer n.starting.Unlock()

	// Raft gets wrappers of its stores and its transport; DESIGN.md has the reasons. Those of the log limit the memory of
	// unapplied entries, send entries during the leader's sync, and keep entries for slow followers. The gate allows one
	// snapshot at a time, and the inbox checks incoming calls before Raft sees them.
	logs := pacedLog{announcingLog{n.logs, n.transport}, n}
	n.committer.election = n.options.Config.ElectionTimeout
	snapshots := n.fsm.gate.guard(n.options.Snapshots, n.options.Logs)

	in := newInbox(n.transport, n.options.Stable, n.running)
	in.joinIndex = n.joinIndex
	in.mayVote = n.mayVote
	in.check = n.checkHistory
	in.unique = n.options.Unique
	in.leaderCommit = &n.leaderCommit

	// Call NewRaft in its own goroutine. If the log is damaged, package raftlog calls runtime.Goexit to keep Raft from
	// panicking.
	var raftNode *raft.Raft
	err := ErrLogFailed
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		config := n.raftConfig()
		n.transport.maxEntries = config.MaxAppendEntries
		raftNode, err = raft.NewRaft(config, loadingFSM{n.fsm, n}, logs, in.terms, snapshots, in)
	}()
	<-returned
	if cause := snapshots.unopened.Load(); err != nil && cause != nil {
		return fmt.Errorf("%w: %w", err, *cause)
	}
	if err != nil {
		return err
	}

	n.committer.raft = raftNode
	n.previousEnd = raftNode.LastIndex()
	n.raft.Store(raftNode)

	go n.committer.propose()
	go func() {
		defer close(n.answered)
		n.committer.collect()
	}()
	return nil
}

// Run runs the node's background tasks, and the term whenever the node leads, until ctx ends. If Raft is taking a
// snapshot at that time, Run may not return before Shutdown.
func (n *Node) Run(ctx context.Context, term Term) {
	var tasks sync.WaitGroup
	tasks.Go(func() { n.watchLeader(ctx, term) })
	tasks.Go(func() { n.watchContact(ctx) })
	tasks.Go(func() { n.stepDown(ctx) })
	tasks.Go(func() { n.takeSnapshots(ctx) })
	tasks.Go(func() { n.replayAlone(ctx) })
	tasks.Go(func() {
		if err := n.allowElections(ctx); err != nil {
			n.options.Fail(err)
		}
	})
	tasks.Wait()
}

// Drain refuses new and waiting proposals, and waits a short time for the results of the entries in flight. The node
// can then still transfer leadership.
//
// A node that has failed falls silent instead, so that the others elect a leader at once. Its write to the log may
// never end, so it abandons the entries in flight. Their publishers can then retry at the next leader.
func (n *Node) Drain(failed bool) {
	n.committer.close()
	if failed {
		n.transport.mute(forever)
		n.Abandon()
		return
	}
	awaitFor(n.answered, resultsWait)
}

// Shutdown stops Raft and closes the transport. When it returns, all proposals have their results. It blocks for as
// long as a write to the log hangs; see Abandon.
func (n *Node) Shutdown() {
	awaitFor(n.changes.end(), changeWait)

	stopped := n.running().Shutdown()
	// Raft waits for its calls to other nodes, which end when the transport is closed.
	if err := n.transport.Close(); err != nil {
		n.log.Warn("closing the Raft transport failed", "error", err)
	}
	if err := stopped.Error(); err != nil {
		n.log.Warn("stopping Raft failed", "error", err)
	}

	n.committer.raftStopped()
	<-n.answered
	n.transport.confirmations.close()
}

// Abandon fails the entries in flight with failure.ErrUnknown. Call it if Shutdown hangs.
func (n *Node) Abandon() { n.committer.raftStopped() }

// awaitFor waits until done is closed, but no longer than limit.
func awaitFor(done <-chan struct{}, limit time.Duration) {
	select {
	case <-done:
	case <-time.After(limit):
	}
}
