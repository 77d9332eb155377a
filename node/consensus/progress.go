package consensus

import (
	"time"

	"github.com/hashicorp/raft"
)

// Progress says where a node stands in the consensus. It is zero until Raft has started.
type Progress struct {
	State raft.RaftState
	// Raft's applied index, last index, commit index and current term.
	Applied, Last, Commit, Term uint64
}

// Progress returns where this node stands. The fields are not read atomically.
func (n *Node) Progress() Progress {
	r := n.running()
	if r == nil {
		return Progress{}
	}
	return Progress{
		State:   r.State(),
		Applied: r.AppliedIndex(),
		Last:    r.LastIndex(),
		Commit:  r.CommitIndex(),
		Term:    r.CurrentTerm(),
	}
}

// Started reports whether Start has succeeded.
func (n *Node) Started() bool { return n.running() != nil }

// HasLog reports whether this node's log ever had an entry.
func (n *Node) HasLog() bool { return n.Progress().Last > 0 }

// CommitIndex returns the index of the newest committed entry that has arrived on this node.
func (n *Node) CommitIndex() uint64 { return n.Progress().Commit }

// LeaderCommit returns the highest commit index that a leader is known to have had since this node started, or 0. It
// can be far beyond the end of this node's log.
func (n *Node) LeaderCommit() uint64 { return n.leaderCommit.index.Load() }

// Elected returns the node that Raft takes for the leader, or "". Unlike Leader, it names this node as soon as that
// wins the election, before it has applied the entries of earlier leaders and run Term.TakeOver.
func (n *Node) Elected() raft.ServerID {
	r := n.running()
	if r == nil {
		return ""
	}
	_, id := r.LeaderWithID()
	return id
}

// IsElected reports whether Raft is in the state of the leader. The node may not take commands yet; see CheckLeader.
func (n *Node) IsElected() bool {
	r := n.running()
	return r != nil && r.State() == raft.Leader
}

// SinceContact returns how long ago this node last heard from a leader, or 0 if it leads. It is the largest
// duration if the node has heard from none. Call it after Start.
func (n *Node) SinceContact() time.Duration {
	if n.IsElected() {
		return 0
	}
	return time.Since(n.running().LastContact())
}
