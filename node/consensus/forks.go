package consensus

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/consensus/raftlog"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file notices a leader with another history. Raft trusts that an index and a term identify an entry, and that a
// leader has all committed entries. Both become wrong if a majority starts from old copies of its data directories.
// Those nodes can write a second entry 100 of term 5, and a node that has the first one would take them for equal.
//
// So the leader describes its history in its requests, and a follower compares that with its own before Raft sees the
// request. If they differ, the follower stops, because it may have the last copy of acknowledged messages. See
// raftfsm/DESIGN.md.

// evidence describes the leader's history. It travels in the field Leader of a request, which Raft no longer reads.
// Requests in a pipeline have none, because a pipeline only follows a request that the follower has accepted.
type evidence struct {
	// Created is when a leader created the entry before those of the request, in ns since 1970. It is 0 if unknown.
	Created int64 `json:"created,omitzero"`
	// A snapshot comes with the leader's current state.
	Index  uint64         `json:"index,omitzero"`
	Seq    uint64         `json:"seq,omitzero"`
	Epochs raftfsm.Epochs `json:"epochs,omitempty"`
}

func (e evidence) encode() []byte {
	b, _ := json.Marshal(e) // it has only numbers
	return binary.LittleEndian.AppendUint32(b, message.Sum(b))
}

// decodeEvidence returns false if there is none, or if it was damaged on its way.
func decodeEvidence(b []byte) (e evidence, ok bool) {
	end := len(b) - 4
	if end < 0 || binary.LittleEndian.Uint32(b[end:]) != message.Sum(b[:end]) {
		return e, false
	}

	err := json.Unmarshal(b[:end], &e)
	return e, err == nil
}

// provingTransport adds evidence to the requests of a leader.
type provingTransport struct {
	Transport
	node *Node
}

// AppendEntries implements raft.Transport.
func (t provingTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	if !isHeartbeat(q) {
		q = new(*q)
		//lint:ignore SA1019 Raft no longer reads this field, so it can carry the evidence.
		q.Leader = evidence{Created: t.node.created(q.PrevLogEntry, q.PrevLogTerm)}.encode()
	}
	return t.Transport.AppendEntries(id, to, q, a)
}

// InstallSnapshot implements raft.Transport.
func (t provingTransport) InstallSnapshot(
	id raft.ServerID, to raft.ServerAddress, q *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	q = new(*q)
	q.Leader = t.node.applied().encode()
	return t.Transport.InstallSnapshot(id, to, q, a, data)
}

// created returns evidence.Created for an entry of this node's log.
func (n *Node) created(index, term uint64) int64 {
	var l raft.Log
	if n.options.Logs.GetLog(index, &l) != nil || l.Term != term || l.AppendedAt.IsZero() {
		return 0
	}
	return l.AppendedAt.UnixNano()
}

// applied describes this node's state.
func (n *Node) applied() (e evidence) {
	n.Pause(func() {
		v := n.fsm.state.View()
		e = evidence{Index: v.Index, Seq: v.LastSeq, Epochs: n.fsm.state.Epochs()}
	})
	return e
}

var (
	errStarting   = errors.New("this node is starting")
	errNoEvidence = errors.New("the request was damaged on its way")
)

// checkHistory returns an error if a call must not reach Raft. If the caller has another history, it stops the node.
func (n *Node) checkHistory(call raft.RPC) (err error) {
	term := n.transport.term.Load() // Raft refuses the calls of earlier terms
	switch q := call.Command.(type) {
	case *raft.AppendEntriesRequest:
		//lint:ignore SA1019 See provingTransport.AppendEntries.
		if leader, ok := decodeEvidence(q.Leader); ok && q.Term >= term {
			err = n.checkEntries(q, leader)
		}
	case *raft.InstallSnapshotRequest:
		if q.Term >= term {
			err = n.checkSnapshot(q)
		}
		if err != nil {
			_, _ = io.Copy(io.Discard, call.Reader) // the transport would take the rest for the next call
		}
	}

	if errors.Is(err, raftlog.ErrForked) {
		n.options.Fail(err)
	}
	return err
}

// checkEntries compares the entries that Raft would take for equal.
func (n *Node) checkEntries(q *raft.AppendEntriesRequest, leader evidence) error {
	if own := n.created(q.PrevLogEntry, q.PrevLogTerm); own != 0 && leader.Created != 0 && own != leader.Created {
		return raftlog.Forked("entry", q.PrevLogEntry)
	}

	// Raft skips an entry if it has one with the same index and term. Compare their checksums, which are in Extensions.
	// An entry that fails its own checksum was damaged on its way, and proves nothing.
	for _, e := range q.Entries {
		var own raft.Log
		if n.options.Logs.GetLog(e.Index, &own) != nil || own.Term != e.Term {
			break
		}
		if len(own.Extensions) > 0 && !bytes.Equal(own.Extensions, e.Extensions) && raftfsm.CheckSeal(e) == nil {
			return raftlog.Forked("entry", e.Index)
		}
	}
	return nil
}

// checkSnapshot checks that the leader has all messages that this node knows to be committed.
func (n *Node) checkSnapshot(q *raft.InstallSnapshotRequest) error {
	leader, ok := decodeEvidence(q.Leader)
	if !ok {
		return errNoEvidence
	}
	if !n.Started() {
		return errStarting
	}

	// After a restart, the state may lack committed messages that are in the log.
	n.replay(n.options.Stopping)
	if wait.Closed(n.options.Stopping) {
		return raft.ErrRaftShutdown
	}

	// In one history, the last message that both nodes have is from the same epoch.
	own := n.applied()
	common := min(own.Seq, leader.Seq)
	if a, b := own.Epochs.Of(common), leader.Epochs.Of(common); a != 0 && b != 0 && a != b {
		return raftlog.Forked("message", common)
	}

	switch {
	case leader.Seq >= own.Seq:
		return nil
	case leader.Index >= own.Index: // the leader has applied at least as many entries, but has fewer messages
		return raftlog.Forked("message", common+1)
	case continuesAfter(n.options.Logs, q.LastLogIndex, q.LastLogTerm):
		return nil // the snapshot won't be installed
	}
	return fmt.Errorf("%w, or later messages", raftlog.ErrOldSnapshot) // the leader may just be slow to apply its log
}
