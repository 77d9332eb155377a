package consensus

import (
	"sync/atomic"

	"chorale/internal/disk"

	"github.com/hashicorp/raft"
)

// inbox is the receiving side of Raft's transport. It keeps heartbeats from changing the term outside of Raft's main
// loop.
//
// hashicorp/raft 1.8.0 handles heartbeats in the transport's goroutines, so that they don't wait for the disk. If such
// a heartbeat changes the term while the main loop does, the lower term can win. The node would then accept entries
// from a former leader, and overwrite entries that it has acknowledged. So only heartbeats of the current term take
// that shortcut. A new term waits until the shortcut returns.
type inbox struct {
	*raftTransport
	terms   *termGuard
	running func() *raft.Raft // returns nil until Raft has started
	calls   chan raft.RPC     // for the main loop

	// joinIndex is the entry that added this node to the cluster. The node doesn't vote until its log has that entry.
	// Older entries may list an earlier node with its ID as a voter, allowing a second majority; see SetJoinIndex.
	joinIndex uint64
	unique    <-chan struct{}      // closed when it is known that no other process runs as this node
	mayVote   func() bool          // see Node.mayVote
	check     func(raft.RPC) error // refuses a leader with another history; see Node.checkHistory
	// leaderCommit is where the inbox notes the commit indexes that it gets.
	leaderCommit *leaderCommit
}

// leaderCommit is the highest commit index that a leader has sent since this node started. It leaves out the first
// request of each leader: that one may have been made long ago, and have waited for a connection. The leader makes the
// next request only after the answer. A starting node uses the index to decide when it has caught up.
type leaderCommit struct {
	index atomic.Uint64
	term  uint64 // of the previous request
}

// note takes the commit index of a request. It isn't safe for concurrent use, but loading the index is.
func (c *leaderCommit) note(q *raft.AppendEntriesRequest) {
	if q.Term == c.term {
		c.index.Store(max(c.index.Load(), q.LeaderCommitIndex))
	}
	c.term = q.Term
}

// newInbox returns an inbox. Raft must use inbox.terms as the stable store.
func newInbox(t *raftTransport, stable raft.StableStore, running func() *raft.Raft) inbox {
	terms := &termGuard{StableStore: stable, lock: disk.NewIOLock(), newest: &t.term}
	return inbox{
		raftTransport: t,
		terms:         terms,
		running:       running,
		mayVote:       func() bool { return true },
		check:         func(raft.RPC) error { return nil },
		calls:         make(chan raft.RPC),
		leaderCommit:  new(leaderCommit),
	}
}

// Consumer implements raft.Transport.
func (in inbox) Consumer() <-chan raft.RPC { return in.calls }

// SetHeartbeatHandler implements raft.Transport. Raft calls it once, when it is ready for calls. From then on, the
// inbox passes calls to Raft until the transport is closed.
func (in inbox) SetHeartbeatHandler(shortcut func(raft.RPC)) {
	in.Transport.SetHeartbeatHandler(func(call raft.RPC) {
		call = in.abstain(call)
		r := in.running()
		term := call.Command.(*raft.AppendEntriesRequest).Term
		follows := r != nil && r.State() == raft.Follower && r.CurrentTerm() == term
		if !follows || !in.terms.during(term, func() { shortcut(call) }) {
			in.pass(call)
		}
	})

	go func() {
		for {
			select {
			case call := <-in.Transport.Consumer():
				in.pass(in.abstain(call))
			case <-in.closed:
				return
			}
		}
	}()
}

// pass gives a call to the main loop. It limits the commit index to the entries that the call verifies, as the Raft
// paper demands. hashicorp/raft 1.8.0 would also commit later entries in this node's log, which can come from a former
// leader.
func (in inbox) pass(call raft.RPC) {
	if in.refuses(call) {
		call.Respond(nil, errNewcomer)
		return
	}
	if err := in.check(call); err != nil {
		call.Respond(nil, err)
		return
	}

	// While this process may be a copy of a running node, it must not help to elect a leader or to commit.
	if in.unique != nil && decides(call) {
		select {
		case <-in.unique:
		case <-in.closed:
			return
		}
	}

	if q, ok := call.Command.(*raft.AppendEntriesRequest); ok && q.LeaderCommitIndex > 0 {
		// Heartbeats have no commit index.
		in.leaderCommit.note(q) // only one goroutine gets here
		in.storedIndexes.record(q.RPCHeader, q.LeaderCommitIndex)
		if verified := q.PrevLogEntry + uint64(len(q.Entries)); q.LeaderCommitIndex > verified {
			limited := *q
			limited.LeaderCommitIndex = verified
			call.Command = &limited
		}
	}

	select {
	case in.calls <- call:
	case <-in.closed:
	}
}

// termGuard is a stable store that can delay a new term. Raft stores a term before it uses it.
//
// Checking the term before the shortcut isn't enough. If the node becomes a candidate right after the check, the
// shortcut stores the heartbeat's term again, and could overwrite a higher one.
type termGuard struct {
	raft.StableStore
	lock   disk.IOLock
	newest *atomic.Uint64 // the highest term that Raft has begun to store; changes only under the lock
}

// SetUint64 implements raft.StableStore.
func (g *termGuard) SetUint64(key []byte, value uint64) error {
	if string(key) == "CurrentTerm" && value > g.newest.Load() {
		g.lock.Lock()
		g.newest.Store(value)
		g.lock.Unlock()
	}
	return g.StableStore.SetUint64(key, value)
}

// during calls f, and delays higher terms until f returns. It returns false without calling f if term isn't the newest.
func (g *termGuard) during(term uint64, f func()) bool {
	g.lock.Lock()
	defer g.lock.Unlock()
	if term != g.newest.Load() {
		return false
	}
	f()
	return true
}
