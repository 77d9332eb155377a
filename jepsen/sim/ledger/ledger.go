// Package ledger watches what the nodes of a simulated cluster store in their Raft logs. From this, it works out which
// entries are committed and what the stream must contain.
package ledger

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// Ledger remembers the last entry that each node has durably stored at each index of the log. An entry is committed if
// a majority has it. Safe for concurrent use.
type Ledger struct {
	mu   sync.Mutex
	last []map[uint64]raft.Log // by node, then index
	// alone holds the entries that a node stored while it was the only voter. They are committed without a second node.
	alone map[uint64]raft.Log
	sole  []bool // by node: true if the node is the only voter in its newest configuration

	refused map[proposedPoint]bool

	window uint64 // see New
	backup backup // zero unless the cluster was restored
}

// backup is the part of another cluster's log with which a restored cluster begins.
type backup struct {
	of              *Ledger
	index, firstSeq uint64
}

// Name returns the ID of a node.
func Name(node int) string { return fmt.Sprintf("n%d", node+1) }

// New returns an empty ledger. The window is how many of a producer's last outcomes the nodes remember. The model
// to which Replay applies the committed entries must forget the same ones.
func New(nodes int, window uint64) *Ledger {
	l := &Ledger{alone: map[uint64]raft.Log{}, sole: make([]bool, nodes), window: window}
	l.refused = map[proposedPoint]bool{}
	for range nodes {
		l.last = append(l.last, map[uint64]raft.Log{})
	}
	return l
}

// Fork returns the ledger of a single node that was restored from the state at an index, and continues with firstSeq.
func (l *Ledger) Fork(index, firstSeq uint64) *Ledger {
	fork := New(1, l.window)
	fork.backup = backup{of: l, index: index, firstSeq: firstSeq}
	return fork
}

// note records that a node has durably stored an entry.
func (l *Ledger) note(node int, e raft.Log) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e.Data = slices.Clone(e.Data)
	l.last[node][e.Index] = e

	if e.Type == raft.LogConfiguration {
		voters := slices.DeleteFunc(raft.DecodeConfiguration(e.Data).Servers, func(s raft.Server) bool {
			return s.Suffrage != raft.Voter
		})
		l.sole[node] = len(voters) == 1 && voters[0].ID == raft.ServerID(Name(node))
		if l.sole[node] { // this also commits all earlier entries
			for i, before := range l.last[node] {
				if i < e.Index {
					l.alone[i] = before
				}
			}
		}
	}

	if l.sole[node] {
		l.alone[e.Index] = e
	}
}

// proposedPoint identifies a trim point in the log.
type proposedPoint struct {
	index  uint64
	filter string
}

// RefusedPoint notes that a node has refused a trim point. That is always safe, and the model can't predict it: a
// compaction may just have merged the ranges. But conditions depend on what has expired.
func (l *Ledger) RefusedPoint(index uint64, filter string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused[proposedPoint{index, filter}] = true
}

func (l *Ledger) wasRefused(index uint64, filter string) bool {
	if index <= l.backup.index {
		return l.backup.of.wasRefused(index, filter)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.refused[proposedPoint{index, filter}]
}

// committed returns the committed entry at an index.
func (l *Ledger) committed(index uint64) (raft.Log, bool) {
	if index <= l.backup.index {
		return l.backup.of.committed(index)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.last {
		e, ok := l.last[i][index]
		copies := 0
		for j := range l.last {
			if other, there := l.last[j][index]; there && other.Term == e.Term {
				copies++
			}
		}
		if ok && copies > len(l.last)/2 {
			return e, true
		}
	}

	e, ok := l.alone[index]
	return e, ok
}

// Log is the part of raftlog.Inner that stores log entries.
type Log interface {
	raft.CommitTrackingLogStore
	io.Closer
}

// ReportingLog is a log that reports everything it stores to the ledger.
type ReportingLog struct {
	Log
	ledger *Ledger
	node   int
}

// Wrap returns a ReportingLog for a node's log. It first records the existing entries, in case a process crashed before
// reporting them.
func (l *Ledger) Wrap(j Log, node int) (ReportingLog, error) {
	first, _ := j.FirstIndex()
	last, _ := j.LastIndex()
	for i := first; i <= last && i > 0; i++ {
		var e raft.Log
		switch err := j.GetLog(i, &e); {
		case errors.Is(err, raft.ErrLogNotFound):
		case err != nil:
			return ReportingLog{}, err
		default:
			l.note(node, e)
		}
	}
	return ReportingLog{j, l, node}, nil
}

// StoreLog implements raft.LogStore.
func (w ReportingLog) StoreLog(l *raft.Log) error { return w.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (w ReportingLog) StoreLogs(logs []*raft.Log) error {
	if err := w.Log.StoreLogs(logs); err != nil {
		return err
	}
	for _, l := range logs {
		w.ledger.note(w.node, *l)
	}
	return nil
}
