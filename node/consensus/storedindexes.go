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

// This file collects the facts that expose a node that starts from an old copy of its data directory. Each process
// of a node has a random start ID. Raft's messages have no field for it, so each node appends it to its own
// address in their headers. The receiver remembers how much of the log that process has stored.
//
// When a node restarts, the leader refuses it if its log ends before what its previous process had stored. That node
// has forgotten entries that it acknowledged, and could elect a leader that lacks them.

const (
	// startIDMark separates the sender's address from its start ID in the header of a request or an answer.
	startIDMark = "#"
	// maxStoredIndexes is how many start IDs a node remembers. It forgets the one that is furthest behind.
	maxStoredIndexes = 256
)

// StoredIndex returns the newest committed entry that the process with that start ID is known to have stored, or 0. A
// later process of the same node lacks the entry only if it has started from an old copy of the data directory.
//
// A leader learns this from the answers of its followers, and a follower from the requests of its leader.
func (n *Node) StoredIndex(startID members.StartID) uint64 {
	s := &n.transport.storedIndexes
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest[startID]
}

// storedIndexes has the results of Node.StoredIndex. It is safe for concurrent use.
type storedIndexes struct {
	mu     sync.Mutex
	newest map[members.StartID]uint64
}

// record notes that the sender of a header has stored a committed entry.
func (s *storedIndexes) record(sender raft.RPCHeader, index uint64) {
	_, digits, marked := bytes.Cut(sender.Addr, []byte(startIDMark))
	if !marked || index == 0 {
		return
	}
	number, err := strconv.ParseUint(string(digits), 16, 64)
	if err != nil {
		return
	}
	startID := members.StartID(number)

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newest == nil {
		s.newest = map[members.StartID]uint64{}
	}
	s.newest[startID] = max(s.newest[startID], index)

	if len(s.newest) > maxStoredIndexes {
		byIndex := func(a, b members.StartID) int { return cmp.Compare(s.newest[a], s.newest[b]) }
		delete(s.newest, slices.MinFunc(slices.Collect(maps.Keys(s.newest)), byIndex))
	}
}

// answered records the answer of a follower. Only committed entries count, because a later leader can replace others.
func (s *storedIndexes) answered(q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse) {
	if a.Success {
		s.record(a.RPCHeader, min(q.PrevLogEntry+uint64(len(q.Entries)), q.LeaderCommitIndex))
	}
}

// signAs makes the headers of a node's requests and answers name its start ID. Call it before Raft starts.
func (t *raftTransport) signAs(id raft.ServerID, startID members.StartID) {
	if startID != 0 {
		t.self = id
		t.signature = fmt.Appendf(nil, "%s%x", startIDMark, uint64(startID))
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
	address, _, _ := bytes.Cut(encoded, []byte(startIDMark))
	return t.Transport.DecodePeer(address)
}
