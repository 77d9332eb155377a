package consensus

import (
	"io"
	"sync/atomic"

	"chorale/internal/disk"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// State is the replicated state. Its Apply returns a raftfsm.Result.
type State interface {
	raft.FSM
	View() raftfsm.View
	Epochs() raftfsm.Epochs
	LogBytes() int64
}

// stateMachine is the raft.FSM, and knows how much of the log it has applied. It doesn't implement raft.BatchingFSM,
// because an entry already has many messages. Methods that aren't part of raft.FSM are safe for concurrent use.
type stateMachine struct {
	state     State
	committed func(index uint64) // called for each entry; can be nil
	gate      snapshotGate       // keeps the node from taking a snapshot while it receives one

	applying atomic.Bool   // Apply is running
	newest   atomic.Uint64 // index of the last entry that Raft has passed to Apply

	mu disk.IOLock // held while an entry is applied, or the state is captured or restored
	// early is the index of the last entry that applyEarly has applied. It is 0 once Raft has reached that entry. The
	// lock m.mu guards it.
	early uint64

	// These count the bytes and entries applied since the last snapshot.
	bytes, entries atomic.Int64
	// writes counts those of the entries that aren't from reads, which only close the time.
	writes atomic.Int64
}

// Apply implements raft.FSM. It has no deadline: a node that stopped at a slow entry would stop there again at each
// start. The writes of data files have their own deadlines.
func (m *stateMachine) Apply(l *raft.Log) any {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.applying.Store(true)
	defer m.applying.Store(false)

	m.bytes.Add(int64(len(l.Data)))
	m.entries.Add(1)
	if !raftfsm.OnlyClosesTime(l.Data) {
		m.writes.Add(1)
	}
	m.newest.Store(l.Index)
	if m.committed != nil {
		m.committed(l.Index)
	}

	// A node that has restarted without a leader may have applied this entry already, in applyEarly.
	if l.Index <= m.early {
		if l.Index == m.early {
			m.early = 0
		}
		return raftfsm.Result{} // no caller waits for an entry from before the restart
	}
	return m.state.Apply(l)
}

// applyEarly applies a committed entry before Raft does. previousIndex is the index of the command that precedes
// the entry. applyEarly returns false if the state doesn't include that command, which happens if a leader has sent an
// older snapshot.
//
// After a restart, Raft applies nothing until a leader sends the commit index. With applyEarly, a node without a leader
// can still serve the messages that it knows to be committed.
func (m *stateMachine) applyEarly(l *raft.Log, previousIndex uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()

	applied := m.state.View().Index
	if applied == previousIndex {
		m.early = l.Index
		m.state.Apply(l)
	}
	return applied >= previousIndex
}

// Snapshot implements raft.FSM.
func (m *stateMachine) Snapshot() (raft.FSMSnapshot, error) {
	s, err := m.gate.make(func() (s raft.FSMSnapshot, err error) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.early > 0 { // the state is newer than the index that Raft would give the snapshot
			return nil, raft.ErrNothingNewToSnapshot
		}
		return m.state.Snapshot()
	})
	if err == nil {
		m.bytes.Store(0)
		m.entries.Store(0)
		m.writes.Store(0)
	}
	return s, err
}

// Restore implements raft.FSM.
func (m *stateMachine) Restore(r io.ReadCloser) error {
	defer m.gate.received()
	m.mu.Lock()
	defer m.mu.Unlock()

	err := m.state.Restore(r)
	if err == nil {
		m.early = 0
	}
	return err
}

// Pause calls f, and prevents entries from being applied until f returns.
func (n *Node) Pause(f func()) {
	n.fsm.mu.Lock()
	defer n.fsm.mu.Unlock()
	f()
}

// Capture returns the state between two entries.
func (n *Node) Capture() (s raft.FSMSnapshot, err error) {
	n.Pause(func() { s, err = n.fsm.state.Snapshot() })
	return s, err
}

// AppliedAll reports whether this node has applied all entries that it knows to be committed. It is false until
// a leader has sent the commit index.
func (n *Node) AppliedAll() bool {
	r := n.running()
	if r == nil {
		return false
	}

	// Raft counts an entry as applied when it has only queued it for the state machine. So check the queue, too.
	commit := r.CommitIndex()
	return commit > 0 && r.AppliedIndex() >= commit && r.Stats()["fsm_pending"] == "0" && !n.fsm.applying.Load()
}

// StateIndex returns the index of the last entry that has really been applied. Raft's own applied index includes the
// entries that it has only queued for the state machine, so after a restart it jumps from 0 to the end of the log.
func (n *Node) StateIndex() uint64 {
	index := n.fsm.state.View().Index // doesn't count Raft's internal entries, which may be at the end of the log
	if queued := n.Progress().Applied; n.AppliedAll() {
		index = max(index, queued)
	}
	return index
}

// Replayed reports whether the node has reapplied every entry that it may have applied before its restart. If a leader
// has since truncated this node's log, reaching the end of the shorter log is enough. Call it after Start.
func (n *Node) Replayed() bool {
	return n.StateIndex() >= min(n.previousEnd, n.running().LastIndex())
}
