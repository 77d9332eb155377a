// Package voters decides which nodes are members of the cluster and which of them vote.
//
// Operators change the replicated member list (package members), which says which role each node should have.
// The leader then changes Raft's configuration to match, one server at a time and only if the cluster stays
// available. view.due decides when a node may vote.
package voters

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

const (
	// askEvery is how often the leader asks all nodes for their health. askTimeout limits one request.
	askEvery   = 500 * time.Millisecond
	askTimeout = time.Second
	// catchUpTimeout is how long a change waits for nodes that are only a little behind.
	catchUpTimeout = 5 * time.Second
	// patience limits Patiently. The refusal must reach the client before it gives up on the call.
	patience = 4 * time.Second
	// defaultSteady is how long a node must have been caught up before it votes. A voter that falls behind
	// again would slow down every commit.
	defaultSteady = 3 * time.Second
	// transferRetries is how many times a failed leadership transfer is retried.
	transferRetries = 3
	// deadRetry is the pause after a dead node could not be removed.
	deadRetry = time.Minute
)

// Node is the interface through which Voters uses the local node.
type Node interface {
	// Members returns the replicated list, and a channel that is closed when it changes.
	Members() (members.List, <-chan struct{})
	View() raftfsm.View
	// Health returns the health of this node. Ask requests the health of another node, and sends it the leader's clock.
	Health() Health
	Ask(ctx context.Context, id raft.ServerID, leader raftfsm.Clock) (Health, error)
	// ListFiles makes a node look for data files that were deleted, so that its next Health counts them.
	ListFiles(ctx context.Context, id raft.ServerID)
}

// Raft is the interface through which Voters uses this node's Raft; see consensus.Node.
type Raft interface {
	// Servers returns the newest configuration. It is empty until Raft has started.
	Servers() []raft.Server
	CommitIndex() uint64
	// StoredIndex returns the newest committed entry that the process with that start ID is known to have stored, or 0.
	StoredIndex(members.StartID) uint64
	// Elected returns the node that Raft takes for the leader, or "". IsElected reports whether this node leads.
	Elected() raft.ServerID
	IsElected() bool
	// CheckLeader returns an error if this node isn't the leader or doesn't take commands yet.
	CheckLeader() error
	// CommitBarrier returns an error unless this node leads, and a majority stores its entries.
	CommitBarrier(context.Context, raftfsm.Purpose) error
	// Commit commits a command after all earlier ones, and returns its result.
	Commit(ctx context.Context, entry []byte) (raftfsm.Result, error)

	AddNonvoter(context.Context, raft.ServerID, raft.ServerAddress) error
	AddVoter(context.Context, raft.ServerID, raft.ServerAddress) error
	DemoteVoter(context.Context, raft.ServerID) error
	RemoveServer(context.Context, raft.ServerID) error
	// TransferLeadership lets Raft choose the voter if the ID is "".
	TransferLeadership(context.Context, raft.ServerID, raft.ServerAddress) error
}

// Options configure Voters.
type Options struct {
	Node
	Raft Raft
	ID   raft.ServerID
	// Incarnation identifies the data directory. It can be 0 in tests.
	Incarnation members.Incarnation
	// Features is the highest feature level that this version supports.
	Features raftfsm.FeatureLevel
	Clock    *Clock
	// Steady is how long a node must have been caught up before it votes. 0 means defaultSteady.
	Steady time.Duration
	// RemoveDead is how long a member may be silent before it is removed. 0 turns automatic removal off.
	RemoveDead time.Duration
	Log        hclog.Logger
}

// Voters manages the members. Any node can query them, but only the leader can change them. It is
// safe for concurrent use.
type Voters struct {
	Options

	// changing is a lock that makes checking and applying a membership change atomic. It is a channel so that a context
	// can cancel the wait.
	changing chan struct{}
	// unsettled is true if a change may still be committed, although its caller has given up. Voters.changing guards it.
	unsettled bool

	mu       sync.Mutex // guards the fields of this group
	reports  map[raft.ServerID]Report
	tookOver time.Time // when this node last became the leader, and dropped the earlier reports
	clocks   clockComparison
	quorum   Quorum
	counted  view          // from which the quorum was counted
	asked    chan struct{} // closed and replaced after each round of health requests

	room    atomic.Pointer[Room]      // computed anew from each report, while mu is held
	unfitAt atomic.Pointer[time.Time] // when this node last began to hand over because of a fault
	hurry   wait.Signal               // WithMajority sends on it to start the next round early
}

// New returns the Voters of a node. Call TakeOver and then Lead when the node becomes the leader.
func New(o Options) *Voters {
	if o.Steady == 0 {
		o.Steady = defaultSteady
	}
	vs := &Voters{
		Options:  o,
		changing: make(chan struct{}, 1),
		reports:  make(map[raft.ServerID]Report),
		asked:    make(chan struct{}),
		hurry:    wait.NewSignal(),
	}
	vs.room.Store(new(Room))
	return vs
}

// TakeOver prepares a new leader to accept entries: it sets the cluster's time, and learns how much room the voters
// have. It asks all voters, and waits until a majority agrees on the time and has room, but no longer than a second.
//
// Without that wait, all publishers that were waiting for a leader would get in before the first report of a full disk.
func (vs *Voters) TakeOver(ctx context.Context) {
	vs.mu.Lock()
	clear(vs.reports) // they are from an earlier term, and the log may have passed their limits long ago
	vs.tookOver = time.Now()
	vs.room.Store(new(Room))
	vs.mu.Unlock()
	vs.Clock.takeOver(vs.View())

	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()

	log := vs.Health().appliedLog()
	vs.askAll(ctx, vs.view().voters, func(id raft.ServerID, h Health) {
		vs.record(id, h)
		if vs.Clock.hasMajority(vs.view().shifts()) && vs.Room().Accepts(log) {
			cancel()
		}
	})
	vs.setTime()
}

// Lead does the work of the leader until ctx ends: it watches all nodes, changes Raft's configuration when
// the member list requires it, raises the feature level, and removes dead nodes.
func (vs *Voters) Lead(ctx context.Context) {
	failed := func(err error, what string) bool {
		if err == nil || ctx.Err() != nil {
			return false
		}
		vs.Log.Warn(what, "error", err)
		return true
	}

	tick := time.Tick(askEvery)
	begun := time.Now()
	var removeAfter time.Time
	for {
		_, changed := vs.Members()
		asked := time.Now()
		running := vs.Running(ctx)
		vs.count(running, time.Since(asked))
		vs.setTime()
		vs.answersComplete()

		failed(vs.raiseFeatures(ctx, running), "the feature level could not be raised, retrying")
		failed(vs.reconcile(ctx, running), "Raft's configuration could not be changed, retrying")
		if time.Now().After(removeAfter) && failed(vs.removeDead(ctx, begun), "a dead node could not be removed") {
			removeAfter = time.Now().Add(deadRetry)
		}

		select {
		case <-tick:
		case <-changed:
		case <-vs.hurry:
			wait.Sleep(ctx, hurryPause)
		case <-ctx.Done():
			return
		}
	}
}

// answersComplete wakes the goroutines that are waiting for a round of health requests to finish.
func (vs *Voters) answersComplete() {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	close(vs.asked)
	vs.asked = make(chan struct{})
}

// lock blocks other membership changes until unlock is called.
func (vs *Voters) lock(ctx context.Context) (unlock func(), err error) {
	select {
	case vs.changing <- struct{}{}:
		return func() { <-vs.changing }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// reconcile brings Raft's configuration one step closer to the member list, if a step is due.
func (vs *Voters) reconcile(ctx context.Context, running map[raft.ServerID]bool) error {
	unlock, err := vs.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()

	v := vs.view().withAliveOnly(running)
	s, due := v.next()
	if !due {
		return nil
	}

	id := s.server.ID
	if self, _ := v.find(vs.ID); s.kind == stepTransfer && v.stays(self) {
		vs.Log.Warn("handing over leadership because of a fault of this node", "fault", s.why)
		vs.unfitAt.Store(new(time.Now()))
	} else {
		vs.Log.Info("changing Raft's configuration", "step", s.kind, "node", id, "reason", s.why)
	}

	switch s.kind {
	case stepRemove:
		err = vs.Raft.RemoveServer(ctx, id)
	case stepDemote:
		err = vs.Raft.DemoteVoter(ctx, id)
	case stepPromote:
		if h, err := vs.ask(ctx, id); err != nil || h.Ends { // ask again: the last answer may be seconds old
			return err
		}
		err = vs.Raft.AddVoter(ctx, id, s.server.Address)
	case stepTransfer:
		err = vs.transfer(ctx)
	}
	if err != nil {
		return fmt.Errorf("%v of node %s: %w", s.kind, id, err)
	}
	return nil
}

// removeDead removes the member that has been silent the longest, if Options.RemoveDead and the checks of Remove allow
// it. It does nothing while a change of Raft's configuration is due, so it removes one member at a time.
func (vs *Voters) removeDead(ctx context.Context, begun time.Time) error {
	if vs.RemoveDead <= 0 {
		return nil
	}

	v := vs.view()
	if _, due := v.next(); due {
		return nil
	}
	id, silent := v.longestSilent(begun)
	if silent < vs.RemoveDead {
		return nil
	}

	vs.Log.Warn("removing a dead node", "node", id, "silent", silent.Round(time.Second), "allowed", vs.RemoveDead)
	if err := vs.remove(ctx, id); err != nil {
		return fmt.Errorf("remove node %s: %w", id, err)
	}
	return nil
}

// transfer transfers leadership to the best successor.
func (vs *Voters) transfer(ctx context.Context) error {
	target, err := vs.view().bestSuccessor()
	if err != nil {
		return err
	}
	return vs.transferTo(ctx, target)
}

func (vs *Voters) transferTo(ctx context.Context, target raft.Server) error {
	for try := 0; ; try++ {
		err := vs.Raft.TransferLeadership(ctx, target.ID, target.Address)
		// Under load, a transfer fails if the target doesn't get the newest entries in time. Retrying helps: Raft
		// accepts no writes during a transfer, so the target gets closer with each attempt.
		if err == nil || errors.Is(err, raft.ErrNotLeader) || ctx.Err() != nil || try == transferRetries {
			return err
		}
	}
}

// Reports returns the latest health report of each node.
func (vs *Voters) Reports() map[raft.ServerID]Report {
	vs.mu.Lock()
	defer vs.mu.Unlock()
	return maps.Clone(vs.reports)
}
