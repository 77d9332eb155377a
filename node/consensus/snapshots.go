package consensus

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file decides when a node takes a snapshot and truncates its log (takeSnapshots). It also keeps that from
// overlapping with a snapshot that arrives from the leader (snapshotGate and its wrappers).

const (
	snapshotCheck = time.Second
	// An idle node takes a snapshot early, so that it has less to replay at its next start. After quietChecks checks
	// without new writes, the threshold is divided by quietShare.
	quietChecks, quietShare = 10, 8
	// The log may take 1/diskShare of the disk, because data files and two snapshots need space too.
	diskShare     = 8
	snapshotRetry = 10 * time.Second
	// A follower can apply the newest entries, take a snapshot and truncate its log before its acknowledgements reach
	// the leader. Without those acknowledgements, the leader resends entries that the follower already has. If the
	// leader's log no longer had them, the leader would send a snapshot. The follower would refuse that snapshot,
	// because its own is newer. To prevent this, a log with enough disk space keeps at least minTrailing entries after
	// a snapshot:
	//
	//	minTrailing > maxAppendEntries * (calls in flight + 1)
	minTrailing, maxTrailing = 4 * maxAppendEntries, 16384
)

// takeSnapshots takes a snapshot whenever the log has grown by SnapshotBytes. Raft's own trigger isn't enough: it
// counts entries, and their size ranges from about 100 bytes to many megabytes.
func (n *Node) takeSnapshots(ctx context.Context) {
	raftNode := n.running()
	last := int64(0)                   // the count of writes at the previous check
	quiet := 0                         // checks in a row without a new write
	covered := raftNode.AppliedIndex() // the applied index at the last attempt

	for wait.Sleep(ctx, snapshotCheck) {
		if err := n.logs.release(); err != nil {
			n.log.Warn("truncating the log failed; the next snapshot tries again", "error", err)
		}

		bytes := n.fsm.bytes.Load()
		entries := n.fsm.entries.Load()
		writes := n.fsm.writes.Load()
		quiet++
		if writes != last {
			last = writes
			quiet = 0
		}

		space := n.options.Space()
		// Each snapshot has all topics. With millions of them, snapshots would otherwise write more than the log does.
		due := max(n.options.SnapshotBytes, n.fsm.state.View().TopicBytes)
		if space.Total > 0 {
			// This is the share of the log that isn't padding.
			data := float64(bytes+1) / float64(bytes+1+entries*raftfsm.EntryPadding)
			due = min(due, int64(data*float64(space.Total/diskShare)))
		}

		// If publishing has stopped because the disk is full, take a snapshot and truncate the log. Otherwise the log
		// would still hold the messages that retention deletes. Clients can also keep adding barriers and entries
		// that close the time, which don't count as writes.
		applied := raftNode.AppliedIndex()
		publishingStopped := writes > 0 && quiet > 0
		paddingFillsDisk := int64(applied-covered)*raftfsm.EntryPadding > space.Free/2
		reclaim := space.Low && (publishingStopped || paddingFillsDisk)

		// A follower that has refused this node's snapshot as too old is stuck until there is a new one.
		refused := n.transport.snapshotRefused.Swap(false)
		grown := bytes >= due || (bytes >= due/quietShare && quiet >= quietChecks)
		if !refused && !reclaim && !grown {
			continue
		}
		if space.Total > 0 && space.Free < n.options.StateBytes() {
			continue // a snapshot contains all memtables, so it wouldn't fit on the disk
		}

		keep := trailingEntries(bytes, entries, due/2)
		if reclaim {
			keep = 1
		}
		covered = applied
		if err := n.Snapshot(keep); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) && ctx.Err() == nil {
			n.log.Warn("a snapshot failed and will be retried", "error", err)
			n.fsm.bytes.Store(max(n.fsm.bytes.Load(), bytes)) // the attempt may have reset the counters
			n.fsm.entries.Store(max(n.fsm.entries.Load(), entries))
			n.fsm.writes.Store(max(n.fsm.writes.Load(), writes))
			wait.Sleep(ctx, snapshotRetry)
		}
	}
}

// Snapshot takes a snapshot now, and then truncates the log to the given number of entries. It returns
// raft.ErrNothingNewToSnapshot if no entry was applied.
func (n *Node) Snapshot(trailing uint64) error {
	if err := n.reconfigure(func(c *raft.ReloadableConfig) { c.TrailingLogs = trailing }); err != nil {
		return err
	}
	return n.running().Snapshot().Error()
}

// trailingEntries returns how many entries of average size fit into keepBytes. That many entries stay in the log after
// a snapshot, so a follower that was briefly down can catch up from the log.
func trailingEntries(bytes, entries, keepBytes int64) uint64 {
	average := max(bytes/max(entries, 1), 1)
	return uint64(min(max(keepBytes/average, minTrailing), maxTrailing))
}

var (
	errSnapshotBusy = errors.New("this node is taking or receiving another snapshot")
	// The leader recognizes errSnapshotNeedless by its text, which must not change. The leader then continues as if the
	// snapshot had been installed.
	errSnapshotNeedless = errors.New("this node already has the snapshot's entries, and later ones")
	errSnapshotCanceled = errors.New("it was canceled, because the node is stopping")
)

// snapshotGate keeps a node from taking and receiving snapshots at the same time. Raft retries the refused operation.
//
// hashicorp/raft 1.8.0 allows both at once. If the received snapshot is the older one, restoring it rolls the state
// back. The entries between the two snapshots are no longer in the log, so Raft panics when it tries to apply them.
type snapshotGate struct {
	mu                sync.Mutex
	making, receiving bool

	stopping <-chan struct{} // closed when the node begins to stop
}

// make captures the state, unless a snapshot is being received. After a capture, the gate refuses incoming snapshots
// until Raft has truncated its log.
func (g *snapshotGate) make(capture func() (raft.FSMSnapshot, error)) (raft.FSMSnapshot, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.receiving {
		return nil, errSnapshotBusy
	}

	s, err := capture()
	if err != nil {
		return nil, err
	}
	g.making = true
	return &madeSnapshot{s, g}, nil
}

// receive reports whether a snapshot may be received. If so, the gate refuses local snapshots until g.received is
// called.
func (g *snapshotGate) receive() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.receiving = g.receiving || !g.making
	return g.receiving
}

func (g *snapshotGate) made()     { g.finish(&g.making) }
func (g *snapshotGate) received() { g.finish(&g.receiving) }

func (g *snapshotGate) finish(what *bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	*what = false
}

// guard wraps a snapshot store so that incoming snapshots must pass the gate.
func (g *snapshotGate) guard(s raft.SnapshotStore, logs raft.LogStore) *guardedStore {
	return &guardedStore{SnapshotStore: s, gate: g, logs: logs}
}

// madeSnapshot is a snapshot that this node takes of its own state.
type madeSnapshot struct {
	raft.FSMSnapshot
	gate *snapshotGate
}

// Persist implements raft.FSMSnapshot. It marks the sink as holding a local snapshot. Create can't do that, because
// Raft doesn't tell it whether the snapshot is local or received.
func (s *madeSnapshot) Persist(to raft.SnapshotSink) error {
	if sink, ok := to.(*guardedSink); ok {
		sink.made = true
	}
	return s.FSMSnapshot.Persist(to)
}

// Release implements raft.FSMSnapshot. Raft calls it after it has truncated its log.
func (s *madeSnapshot) Release() {
	s.FSMSnapshot.Release()
	s.gate.made()
}

// guardedStore is a snapshot store whose incoming snapshots must pass the gate.
type guardedStore struct {
	raft.SnapshotStore
	gate *snapshotGate
	logs raft.LogStore
	// unopened is the first error of Open. Raft only logs it.
	unopened atomic.Pointer[error]
}

// Create implements raft.SnapshotStore.
func (s *guardedStore) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	receives := s.gate.receive()
	if receives && continuesAfter(s.logs, index, term) {
		s.gate.received()
		return nil, errSnapshotNeedless
	}

	inner, err := s.SnapshotStore.Create(version, index, term, c, at, t)
	if err != nil {
		if receives {
			s.gate.received()
		}
		return nil, err
	}
	return &guardedSink{SnapshotSink: inner, gate: s.gate, receives: receives}, nil
}

// continuesAfter reports whether the log has the last entry of a snapshot, and a later entry. Installing that snapshot
// would undo the later entries. Raft would apply them again only after the next commit, and it would forget their
// configuration permanently. A read error stops the node, so it needs no handling here.
func continuesAfter(logs raft.LogStore, index, term uint64) bool {
	var l raft.Log
	return logs.GetLog(index, &l) == nil && l.Term == term && logs.GetLog(index+1, &l) == nil
}

// Open implements raft.SnapshotStore. Normally Restore releases the gate. If Open fails, Raft never calls Restore, so
// Open releases the gate instead.
func (s *guardedStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, data, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.unopened.CompareAndSwap(nil, &err)
		s.gate.received()
	}
	return meta, data, err
}

// guardedSink stores one snapshot. If s.receives and s.made are both false, the snapshot arrived from another
// node while this node was taking its own. Close refuses such a snapshot.
type guardedSink struct {
	raft.SnapshotSink
	gate           *snapshotGate
	receives, made bool
}

// Write implements raft.SnapshotSink. A node that stops gives up its own snapshot, because a large one takes longer
// than the node may. The log still has the entries.
func (s *guardedSink) Write(b []byte) (int, error) {
	if s.made && wait.Closed(s.gate.stopping) {
		return 0, errSnapshotCanceled
	}
	return s.SnapshotSink.Write(b)
}

// Close implements raft.SnapshotSink. A received snapshot keeps holding the gate until Raft has restored it.
func (s *guardedSink) Close() error {
	if !s.receives && !s.made {
		return errors.Join(errSnapshotBusy, s.SnapshotSink.Cancel())
	}

	err := s.SnapshotSink.Close()
	if s.receives && err != nil {
		s.gate.received()
	}
	return err
}

// Cancel implements raft.SnapshotSink.
func (s *guardedSink) Cancel() error {
	if s.receives {
		defer s.gate.received()
	}
	return s.SnapshotSink.Cancel()
}
