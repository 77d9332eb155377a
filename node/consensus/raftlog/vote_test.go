package raftlog

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestTornVote restarts a node that has voted for "a" in term 2, and may have begun to vote for another node in term 4.
// Then "a" asks for a vote with a log that is too short. The node may only repeat a vote that it has really given.
func TestTornVote(t *testing.T) {
	for term, want := range map[uint64]bool{2: true, 4: false} {
		synctest.Test(t, func(t *testing.T) {
			s := wrap(t, newFaulty())
			d := &usedDir{t: t}
			d.must(s.StoreLog(&raft.Log{Index: 1, Term: 2, Type: raft.LogNoop}))
			d.must(s.SetUint64(voteTermKey, 2), s.Set(candidateKey, []byte("a")))
			d.must(s.SetUint64(termKey, term), s.SetUint64(voteTermKey, term))

			config := raft.DefaultConfig()
			config.LocalID, config.Logger = "b", hclog.NewNullLogger()
			_, a := raft.NewInmemTransport("a")
			_, b := raft.NewInmemTransport("b")
			a.Connect("b", b)
			r, err := raft.NewRaft(config, &recorder{}, s, s, raft.NewInmemSnapshotStore(), b)
			d.must(err)
			defer func() { d.must(r.Shutdown().Error()) }()

			var answer raft.RequestVoteResponse
			header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("a"), Addr: []byte("a")}
			d.must(a.RequestVote("b", "b", &raft.RequestVoteRequest{RPCHeader: header, Term: term, LastLogTerm: 1}, &answer))
			if answer.Granted != want {
				t.Errorf("term %d: granted is %v, want %v", term, answer.Granted, want)
			}
		})
	}
}
