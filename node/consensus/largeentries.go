package consensus

import (
	"fmt"
	"runtime"

	"github.com/hashicorp/raft"
)

// This file limits in bytes what Raft limits only by the number of entries.
//
// The problem: Raft reads up to 64 entries at a time, to send them in one request or to apply them. That is 32 MiB
// if group commit has filled them. But one atomic batch can have 16 MiB, and 64 of those take 1 GiB on both nodes.
//
// There are two rules:
//   - Raft gets a stub instead of an entry that is too large for such a group. It only looks at the index, the term and
//     the type. The transport and the state machine load the data, one entry after the other.
//   - The transport splits a request into pieces of about pieceBytes. Each piece is an ordinary request.
//
// So a follower that has missed 64 entries of 16 MiB gets 64 requests, and each node needs memory for a few of them.
// That also holds for a pipeline: the follower reads one request at a time, so the leader's next write blocks.
//
// Tests: TestLargeEntries, TestRaftHoldsNoLargeEntry, TestPiecesAreNotRepeated.

// pieceBytes is the size at which a request is full. Its last entry can exceed that. A larger request wouldn't be
// faster, because TCP has at most a few MiB on their way.
const pieceBytes = 8 << 20

// stubData is the data of each stub. Its address tells it from real data.
var stubData = []byte("stub")

// stubOf leaves out Extensions, too, because it shares its memory with the data.
func stubOf(e *raft.Log) raft.Log {
	return raft.Log{Index: e.Index, Term: e.Term, Type: e.Type, Data: stubData}
}

func isStub(e *raft.Log) bool { return len(e.Data) > 0 && &e.Data[0] == &stubData[0] }

// needsStub reports whether a group of such entries would exceed Options.UnappliedBytes. That never applies to
// the entries of group commit; see raftConfig.
func (n *Node) needsStub(e *raft.Log) bool {
	limit := n.options.UnappliedBytes
	return limit > 0 && e.Type == raft.LogCommand && int64(len(e.Data))*int64(n.transport.maxEntries) > limit
}

// load returns the entry that a stub stands for. It returns any other entry unchanged.
func load(logs raft.LogStore, e *raft.Log) (*raft.Log, error) {
	if !isStub(e) {
		return e, nil
	}

	loaded := new(raft.Log)
	if err := logs.GetLog(e.Index, loaded); err != nil {
		return nil, fmt.Errorf("read entry %d: %w", e.Index, err)
	}
	if loaded.Term != e.Term || loaded.Type != e.Type {
		return nil, fmt.Errorf("read entry %d: a later leader or a snapshot has replaced it", e.Index)
	}
	return loaded, nil
}

// loadingFSM loads each entry before the state machine applies it.
type loadingFSM struct {
	*stateMachine
	node *Node
}

// Apply implements raft.FSM. The log keeps a committed entry until it is applied, so only a failed disk can lack it.
func (m loadingFSM) Apply(e *raft.Log) any {
	e, err := load(m.node.options.Logs, e)
	if err != nil {
		m.node.options.Fail(err)
		runtime.Goexit() // Raft would continue with the next entry
	}
	return m.stateMachine.Apply(e)
}

// inPieces calls send for each piece of a request, in order, until it returns false or an error. A request without
// entries is one piece.
func (t *raftTransport) inPieces(
	q raft.AppendEntriesRequest, send func(piece raft.AppendEntriesRequest) (more bool, err error),
) error {
	for rest := q.Entries; ; q = following(q) {
		q.Entries = nil
		for bytes := 0; len(rest) > 0 && bytes < pieceBytes; rest = rest[1:] {
			e, err := load(t.logs, rest[0])
			if err != nil {
				return err
			}
			q.Entries = append(q.Entries, e)
			bytes += len(e.Data)
		}

		if more, err := send(q); err != nil || !more || len(rest) == 0 {
			return err
		}
		q = t.withNewestCommit(q) // a starting follower takes it for current; see leaderCommit
	}
}

// following returns a request without entries that continues after those of q.
func following(q raft.AppendEntriesRequest) raft.AppendEntriesRequest {
	if n := len(q.Entries); n > 0 {
		q.PrevLogEntry = q.Entries[n-1].Index
		q.PrevLogTerm = q.Entries[n-1].Term
	}
	q.Entries = nil
	return q
}
