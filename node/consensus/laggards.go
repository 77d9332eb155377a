package consensus

import (
	"slices"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// This file keeps old entries in a leader's log while a follower is catching up. The transport records each follower's
// place in the log, and retainingLog doesn't truncate the log beyond those places, up to a limit of bytes.

const (
	// For a follower that is catching up, the log keeps up to retainedSnapshots times Options.SnapshotBytes.
	retainedSnapshots = 16
	// retainTime is how long a follower keeps its place in the log without accepting anything. It equals the timeout of
	// calls to followers.
	retainTime = 30 * time.Second
	// markBytes is how precisely retainingLog knows the size of its entries.
	markBytes = 1 << 20
)

// places records which entries the followers of a leader still need. It is safe for concurrent use.
type places struct {
	mu sync.Mutex
	of map[raft.ServerID]place
}

// place is where a follower continues in the log.
type place struct {
	index      uint64 // the follower's last entry; Raft reads it to send the next one
	term       uint64 // of the leader
	at         time.Time
	installing bool // the follower is installing a snapshot that ends at index
}

func (p *places) set(id raft.ServerID, index, term uint64, installing bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.of == nil {
		p.of = make(map[raft.ServerID]place)
	}
	p.of[id] = place{index, term, time.Now(), installing}
}

// drop forgets a follower after a call has failed, so that a node that is down doesn't make the log grow.
func (p *places) drop(id raft.ServerID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.of, id)
}

// answered records the result of a request with entries. It ignores heartbeats.
func (p *places) answered(id raft.ServerID, q *raft.AppendEntriesRequest, accepted bool) {
	switch last := q.PrevLogEntry + uint64(len(q.Entries)); {
	case last == 0: // a heartbeat
	case accepted:
		p.set(id, last, q.Term, false)
	default:
		p.drop(id)
	}
}

// needed returns the oldest entry that each active follower needs. It is empty if the node has not led in this term.
func (p *places) needed(term uint64) (indexes []uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, x := range p.of {
		if x.term >= term && (x.installing || time.Since(x.at) < retainTime) {
			indexes = append(indexes, x.index)
		}
	}
	return indexes
}

// retainingLog delays the truncation of a leader's log for followers that are catching up. Under full load, a leader
// takes a snapshot every few seconds. A follower that needs longer to install one would otherwise find the next entries
// deleted, and need another snapshot, again and again. It is safe for concurrent use.
type retainingLog struct {
	raft.LogStore
	needed func() []uint64 // the oldest entry that each active follower needs
	limit  func() int64    // how many bytes may be kept for a follower

	truncating disk.IOLock
	delayed    uint64 // the last entry that Raft wanted to delete and that may still exist; guarded by truncating

	// These fields estimate the size of a part of the log, without reading it. mu guards them.
	mu      sync.Mutex
	written int64  // bytes since the node started, including the most padding that they can have
	marks   []mark // oldest first, at least markBytes apart
}

// mark says how many bytes were written before an entry.
type mark struct {
	index   uint64
	written int64
}

// retainLimit returns how many bytes the log may keep for a follower. They never exceed half of the remaining free
// space.
func (n *Node) retainLimit() int64 {
	switch space, limit := n.options.Space(), retainedSnapshots*n.options.SnapshotBytes; {
	case space.Low:
		return 0
	case space.Total > 0:
		return min(limit, space.Free/2)
	default:
		return limit
	}
}

// IsMonotonic implements raft.MonotonicLogStore.
func (l *retainingLog) IsMonotonic() bool {
	m, ok := l.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

// StoreLogs implements raft.LogStore.
func (l *retainingLog) StoreLogs(entries []*raft.Log) error {
	l.mu.Lock()
	if n := len(l.marks); n == 0 || l.written-l.marks[n-1].written >= markBytes {
		l.marks = append(l.marks, mark{entries[0].Index, l.written})
	}
	for _, e := range entries {
		l.written += int64(len(e.Data)) + raftfsm.EntryPadding
	}
	l.mu.Unlock()

	return l.LogStore.StoreLogs(entries)
}

// bytesFrom returns the size of the log from an entry to the end. It omits entries from before the node started.
func (l *retainingLog) bytesFrom(index uint64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range slices.Backward(l.marks) {
		if m.index <= index {
			return l.written - m.written
		}
	}
	return l.written
}

// DeleteRange implements raft.LogStore. It leaves the entries that a follower needs, until release deletes them. A
// leader only deletes entries that are in its snapshot, and other nodes have no followers.
func (l *retainingLog) DeleteRange(first, last uint64) error {
	l.truncating.Lock()
	defer l.truncating.Unlock()
	return l.truncate(first, last)
}

// release deletes the entries that DeleteRange has left, if no follower needs them any more or they exceed the limit.
func (l *retainingLog) release() error {
	l.truncating.Lock()
	defer l.truncating.Unlock()
	if l.delayed == 0 {
		return nil
	}

	first, err := l.FirstIndex()
	if err != nil || first == 0 || first > l.delayed {
		return err
	}
	return l.truncate(first, l.delayed)
}

// truncate implements DeleteRange. The caller holds l.truncating.
func (l *retainingLog) truncate(first, last uint64) error {
	end := last + 1 // the first entry that stays
	limit := l.limit()
	for _, index := range l.needed() {
		if index < end && l.bytesFrom(index) <= limit {
			end = index
		}
	}

	l.delayed = 0
	if end <= last {
		l.delayed = last
	}
	if end <= first {
		return nil
	}

	l.mu.Lock()
	for len(l.marks) > 1 && l.marks[1].index <= end {
		l.marks = l.marks[1:]
	}
	l.mu.Unlock()

	return l.LogStore.DeleteRange(first, end-1)
}
