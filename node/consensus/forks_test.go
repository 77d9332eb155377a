package consensus

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"chorale/node/consensus/raftlog"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// TestOtherHistoryStopsTheNode gives a leader and a follower different entries with the same index and term. Each kind
// of request must stop the follower then, and none may stop it if the entries are equal.
func TestOtherHistoryStopsTheNode(t *testing.T) {
	// Entries with different numbers of messages also differ in their data and their time.
	storeFirstEntry := func(n *testNode, messages uint64) *raft.Log {
		entry := &raft.Log{Index: 1, Term: 1, Data: make([]byte, messages), AppendedAt: time.Unix(int64(messages), 0)}
		raftfsm.Seal(entry)
		n.must(n.options.Logs.StoreLog(entry))
		n.state.index.Store(1)
		n.state.seq.Store(messages)
		return entry
	}

	for name, send := range map[string]func(leader, follower *testNode, first *raft.Log) error{
		"the entry": func(leader, follower *testNode, first *raft.Log) error {
			return leader.sendEntries(follower, raft.AppendEntriesRequest{Entries: []*raft.Log{first}})
		},
		"a request after the entry": func(leader, follower *testNode, _ *raft.Log) error {
			return leader.sendEntries(follower, raft.AppendEntriesRequest{PrevLogEntry: 1, PrevLogTerm: 1})
		},
		"a snapshot": func(leader, follower *testNode, _ *raft.Log) error { return leader.sendSnapshot(follower, 1) },
	} {
		for leaderMessages, want := range map[uint64]error{5: nil, 3: raftlog.ErrForked} {
			synctest.Test(t, func(t *testing.T) {
				var stopped error
				nodes := newNodes(t, 2, func(o *Options) { o.Fail = func(err error) { stopped = err } })
				leader, follower := nodes[0], nodes[1]
				storeFirstEntry(follower, 5)
				follower.start()

				err := send(leader, follower, storeFirstEntry(leader, leaderMessages))
				if !errors.Is(err, want) || !errors.Is(stopped, want) {
					t.Errorf("%s: the leader got %v, and the follower's failure is %v; want %v", name, err, stopped, want)
				}
			})
		}
	}
}
