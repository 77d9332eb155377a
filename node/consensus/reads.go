package consensus

import (
	"context"

	"chorale/internal/wait"

	"github.com/hashicorp/raft"
)

// Before a current read, the leader must make sure that no other node has replaced it. ConfirmLeader commits a barrier
// for that, which costs a sync. This file saves that cost in a cluster with one voter.

// ConfirmAlone is a shortcut for ConfirmLeader that writes nothing. It reports whether this node leads as the only
// voter, and has applied everything that was committed before the call. No other node can be elected without its vote,
// so it needn't ask any. If the result is false, call ConfirmLeader.
//
// It doesn't wait for uncommitted proposals. It does wait for committed ones, even if they aren't acknowledged yet: a
// client may have read them from a non-voter, and its position must not seem to be beyond the end.
func (n *Node) ConfirmAlone(ctx context.Context) bool {
	if !n.IsElected() || !n.isOnlyVoter() {
		return false
	}

	// A new leader's commit index can be too low, until it has committed an entry in its own term.
	r := n.running()
	applied, ok := n.committer.awaitApplied(ctx, r.CommitIndex())
	return ok && applied.term == r.CurrentTerm()
}

func (n *Node) isOnlyVoter() bool {
	votes := false
	for _, s := range n.Servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		if s.ID != n.options.ID {
			return false
		}
		votes = true
	}
	return votes
}

// awaitApplied waits until c.applied has reached the index, and returns it. It fails if ctx ends, the committer is
// closed, or no entry is left to wait for. The last happens after Raft's own entries, such as a change of members.
// c.applied is the newest entry that this node has proposed and applied, with the term in which it proposed it.
func (c *committer) awaitApplied(ctx context.Context, index uint64) (applied position, ok bool) {
	for {
		c.mu.Lock()
		applied := c.applied
		pending := c.pending
		closed := c.closed
		finished := c.finished
		c.mu.Unlock()

		switch {
		case closed:
			return position{}, false
		case applied.index >= index:
			return applied, true
		case pending == 0 || !wait.For(ctx, finished):
			return position{}, false
		}
	}
}
