package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chorale/internal/wait"
	"chorale/node/status/failure"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file tracks which node leads. Winning Raft's election isn't enough, because the winner's state may still lack
// committed entries. So it first commits a barrier, which is an empty entry that is applied after all earlier ones.
// Then it runs Term.TakeOver, and only then counts as the leader.

const (
	// LeaderWait is how long a call waits for a leader. It is a little longer than an election, so clients don't
	// see an error at each failover.
	LeaderWait = time.Second
	// barrierRetry is the pause after a new leader's first barrier has failed.
	barrierRetry = 200 * time.Millisecond
)

// leadership is what this node knows about the leader. It is safe for concurrent use.
type leadership struct {
	mu      sync.Mutex
	leader  raft.ServerID // "" if unknown
	serving bool          // this node leads and has applied everything that earlier leaders committed
	changed chan struct{} // closed at the next change
}

func newLeadership() *leadership { return &leadership{changed: make(chan struct{})} }

// now returns the leader's ID, or "" if it is unknown. local is true if this node leads and takes commands.
func (l *leadership) now() (leader raft.ServerID, local bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leader, l.serving
}

func (l *leadership) set(leader raft.ServerID, serving bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.leader == leader && l.serving == serving {
		return
	}

	l.leader = leader
	l.serving = serving
	close(l.changed)
	l.changed = make(chan struct{})
}

// nextChange returns a channel that is closed when the result of leadership.now changes.
func (l *leadership) nextChange() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.changed
}

// await is like leadership.now, but waits for a leader if none is known.
func (l *leadership) await(ctx context.Context, limit time.Duration) (leader raft.ServerID, local bool) {
	leader, local = l.now()
	if leader != "" {
		return leader, local
	}

	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		l.mu.Lock()
		leader := l.leader
		local := l.serving
		changed := l.changed
		l.mu.Unlock()

		if leader != "" {
			return leader, local
		}
		if !wait.For(ctx, changed) {
			return "", false
		}
	}
}

// Leader returns the leader's ID, or "" if no leader is known. It also reports whether this node is the leader. A node
// that has won an election names itself only after it has taken over.
func (n *Node) Leader() (id raft.ServerID, local bool) { return n.leadership.now() }

// LeaderChanged returns a channel that is closed when the result of Leader changes.
func (n *Node) LeaderChanged() <-chan struct{} { return n.leadership.nextChange() }

// AwaitLeader is like Leader, but waits up to LeaderWait for a leader. A node that is stopping won't learn of one, so
// it doesn't keep its clients from trying another node.
func (n *Node) AwaitLeader(ctx context.Context) (id raft.ServerID, local bool) {
	if wait.Closed(n.options.Stopping) {
		return n.leadership.now()
	}
	return n.leadership.await(ctx, LeaderWait)
}

// CheckLeader returns failure.ErrNotLeader if this node isn't the leader or doesn't take commands yet. It doesn't ask
// other nodes; see ConfirmRead.
func (n *Node) CheckLeader() error {
	if _, leads := n.leadership.now(); !leads {
		return failure.ErrNotLeader
	}
	return nil
}

// CommitBarrier returns nil if this node leads, and has committed and applied a barrier: an empty entry. Unlike
// ConfirmRead, it costs each node a sync. In return, all earlier proposals have their results, and a majority is known
// to store entries. Errors wrap failure.ErrUnavailable.
func (n *Node) CommitBarrier(ctx context.Context, purpose raftfsm.Purpose) error {
	if err := n.CheckLeader(); err != nil {
		return err
	}

	_, err := n.commit(ctx, proposal{purpose: purpose})
	if err == nil || errors.Is(err, ErrDisksFull) {
		return err
	}
	return fmt.Errorf("%w: this node could not confirm that it is the leader: %w", failure.ErrUnavailable, err)
}

// Term is what a node does in each term in which it leads. The context of both functions ends with the term.
type Term struct {
	// TakeOver runs when the node has applied everything that earlier leaders committed. It can propose commands, but
	// the node doesn't count as the leader until it returns. It returns false if ctx ends first.
	TakeOver func(ctx context.Context) bool
	// Lead runs after TakeOver. The next term doesn't begin until it has returned.
	Lead func(ctx context.Context)
}

// watchLeader keeps n.leadership up to date, and runs the term while this node leads.
func (n *Node) watchLeader(ctx context.Context, term Term) {
	raftNode := n.running()
	changes := make(chan raft.Observation, 16)
	observer := raft.NewObserver(changes, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	raftNode.RegisterObserver(observer)
	defer raftNode.DeregisterObserver(observer)
	n.leadership.set(n.otherLeader(raftNode), false) // the observer only reports later changes

	endTerm := func() {}
	defer func() {
		endTerm()
		n.leadership.set("", false)
	}()

	for {
		select {
		case <-ctx.Done():
			return
		case leads := <-raftNode.LeaderCh():
			// Always end the previous term: if LeaderCh delivers true twice in a row, leadership was lost in between.
			endTerm()
			endTerm = func() {}
			n.leadership.set(n.otherLeader(raftNode), false)
			if leads {
				endTerm = n.beginTerm(ctx, term)
			}
		case <-changes:
			if leader := n.otherLeader(raftNode); raftNode.State() != raft.Leader {
				n.leadership.set(leader, false)
			}
		}
	}
}

// otherLeader returns the leader's ID. It returns "" if no leader is known or if this node is the leader.
func (n *Node) otherLeader(raftNode *raft.Raft) raft.ServerID {
	if _, id := raftNode.LeaderWithID(); id != n.options.ID {
		return id
	}
	return ""
}

// beginTerm starts a term of this node as the leader. The function that it returns ends the term and waits for that.
func (n *Node) beginTerm(ctx context.Context, term Term) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		if n.applyEarlierTerms(ctx) && term.TakeOver(ctx) {
			n.leadership.set(n.options.ID, true)
			term.Lead(ctx)
		}
	})

	return func() {
		cancel()
		running.Wait()
	}
}

// applyEarlierTerms waits until this leader has applied everything that earlier leaders committed. It returns false if
// ctx ends first.
func (n *Node) applyEarlierTerms(ctx context.Context) bool {
	for {
		if _, err := n.commit(ctx, proposal{purpose: raftfsm.ForElection}); err == nil {
			return true
		}
		if !wait.Sleep(ctx, barrierRetry) {
			return false
		}
	}
}
