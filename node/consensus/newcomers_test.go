package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestNewcomerIgnoresFormerLeader checks that a leader that doesn't know of the join can't count on the node.
func TestNewcomerIgnoresFormerLeader(t *testing.T) {
	in := inbox{joinIndex: 10, running: func() *raft.Raft { return nil }}
	for commit, want := range map[uint64]bool{9: true, 10: false} {
		if got := in.refuses(raft.RPC{
			Command: &raft.AppendEntriesRequest{Entries: []*raft.Log{{}}, LeaderCommitIndex: commit},
		}); got != want {
			t.Errorf("commit index %d: refused: %v", commit, got)
		}
	}
}

// TestNewcomerDoesNotVote asks a node for its vote while its log has only entry 1, which lists its ID as a voter.
func TestNewcomerDoesNotVote(t *testing.T) {
	for joinIndex, want := range map[uint64]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			nodes := newNodes(t, 2)
			n, candidate := nodes[0], nodes[1]
			n.SetJoinIndex(joinIndex)
			n.must(n.Bootstrap(configurationOf(nodes...)))
			n.start()

			q := &raft.RequestVoteRequest{RPCHeader: candidate.header(), Term: 2, LastLogIndex: 1, LastLogTerm: 1}
			var a raft.RequestVoteResponse
			if err := candidate.network.RequestVote(n.id, n.address, q, &a); a.Granted != want {
				t.Errorf("added by entry %d: votes: %v (%v), want %v", joinIndex, a.Granted, err, want)
			}
		})
	}
}

// TestNewcomerStartsNoElection starts a node whose log has only entry 1, which lists its ID as the only voter.
func TestNewcomerStartsNoElection(t *testing.T) {
	for joinIndex, want := range map[uint64]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			n := newNodes(t, 1)[0]
			n.SetJoinIndex(joinIndex)
			n.must(n.Bootstrap(configurationOf(n)))
			n.start()

			time.Sleep(10 * time.Second)
			if got := n.IsElected(); got != want {
				t.Errorf("added by entry %d: elected: %v, want %v", joinIndex, got, want)
			}
		})
	}
}

// TestPassiveNodeStartsNoElection starts the only voter while another process may still run as the same node.
func TestPassiveNodeStartsNoElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unique := make(chan struct{})
		n := newNodes(t, 1, func(o *Options) { o.Unique = unique })[0]
		n.must(n.Bootstrap(configurationOf(n)))
		n.start()

		time.Sleep(10 * time.Second)
		if n.IsElected() {
			t.Error("the node is elected while it is passive")
		}

		close(unique)
		time.Sleep(10 * time.Second)
		if !n.IsElected() {
			t.Error("the node isn't elected afterwards")
		}
	})
}
