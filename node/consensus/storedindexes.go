package consensus

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"

	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// This file collects the facts that expose a node that starts from an old copy of its data directory. A run is one
// start of a node, and has a random ID. Raft's messages have no field for it, so each node appends it to its own
// address in their headers. The receiver remembers how much of the log that run has stored.
//
// When a node restarts, the leader refuses it if its log ends before what its previous run had stored. That node has
// forgotten entries that it acknowledged, and could elect a leader that lacks them.

const (
	// runMark separates the sender's address from its run in the header of a request or an answer.
	runMark = "#"
	// maxStoredIndexes is how many runs a node remembers. It forgets the run that is furthest behind.
	maxStoredIndexes = 256
)

// StoredIndex returns the newest committed entry that a run of another node is known to have stored, or 0. A later run
// of that node lacks the entry only if it has started from an old copy of the data directory.
//
// A leader learns this from the answers of its followers, and a follower from the requests of its leader.
func (n *Node) StoredIndex(run members.Run) uint64 {
	s := &n.transport.storedIndexes
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest[run]
}

// storedIndexes has the results of Node.StoredIndex. It is safe for concurrent use.
type storedIndexes struct {
	mu     sync.Mutex
	newest map[members.Run]uint64
}

// record notes that the sender of a header has stored a committed entry.
func (s *storedIndexes) record(sender raft.RPCHeader, index uint64) {
	_, digits, marked := bytes.Cut(sender.Addr, []byte(runMark))
	if !marked || index == 0 {
		return
	}
	number, err := strconv.ParseUint(string(digits), 16, 64)
	if err != nil {
		return
	}
	run := members.Run(number)

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newest == nil {
		s.newest = map[members.Run]uint64{}
	}
	s.newest[run] = max(s.newest[run], index)

	if len(s.newest) > maxStoredIndexes {
		byIndex := func(a, b members.Run) int { return cmp.Compare(s.newest[a], s.newest[b]) }
		delete(s.newest, slices.MinFunc(slices.Collect(maps.Keys(s.newest)), byIndex))
	}
}

// answered records the answer of a follower. Only committed entries count, because a later leader can replace others.
func (s *storedIndexes) answered(q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) {
	if a.Success {
		s.record(a.RPCHeader, min(q.PrevLogEntry+uint64(len(q.Entries)), q.LeaderCommitIndex))
	}
}

// signAs makes the headers of a node's requests and answers name its run. Call it before Raft starts.
func (t *raftTransport) signAs(id raft.ServerID, run members.Run) {
	if run != 0 {
		t.self = id
		t.signature = fmt.Appendf(nil, "%s%x", runMark, uint64(run))
	}
}

// EncodePeer implements raft.Transport. Raft puts the result for its own ID into every header.
func (t *raftTransport) EncodePeer(id raft.ServerID, address raft.ServerAddress) []byte {
	encoded := t.Transport.EncodePeer(id, address)
	if id == t.self {
		return append(encoded, t.signature...)
	}
	return encoded
}

// DecodePeer implements raft.Transport.
func (t *raftTransport) DecodePeer(encoded []byte) raft.ServerAddress {
	address, _, _ := bytes.Cut(encoded, []byte(runMark))
	return t.Transport.DecodePeer(address)
}
