package consensus

import (
	"errors"
	"fmt"

	"chorale/node/consensus/raftlog"
)

var (
	// ErrNeedsEntry means that a purge can't continue until this node has applied another entry. A barrier will do.
	ErrNeedsEntry = errors.New("waiting for the next entry of the log")
	errRetained   = errors.New("a follower that is catching up still needs the old log")
)

// A Purge removes the entries up to an index from this node's disk, and the snapshots that end before it. An erasure
// needs that, because both can still contain the erased messages. A Purge is not safe for concurrent use.
//
// The log deletes only whole files. So a purge begins a new file, takes a snapshot that covers the old files, and then
// deletes their entries. It leaves at least one entry, which the leader needs for its followers.
type Purge struct {
	n     *Node
	index uint64
	last  uint64 // the last entry of the old files; 0 until the log is rotated
}

// NewPurge returns a purge up to an entry that this node has applied.
func (n *Node) NewPurge(index uint64) *Purge { return &Purge{n: n, index: index} }

// Continue returns nil when the purge is complete. After an error, call it again later.
func (p *Purge) Continue() error {
	o := p.n.options
	log, rotates := o.Logs.(interface{ Rotate() (uint64, error) })
	snapshots, prunes := o.Snapshots.(raftlog.Pruner)
	if !rotates || !prunes {
		return fmt.Errorf("purge stores of types %T and %T: %w", o.Logs, o.Snapshots, errors.ErrUnsupported)
	}

	if p.last == 0 {
		last, err := log.Rotate()
		if err != nil {
			return err
		}
		p.last = max(last, p.index)
	}

	if err := p.snapshot(); err != nil {
		return err
	}

	if err := snapshots.DeleteBefore(p.index); err != nil {
		return fmt.Errorf("delete old snapshots: %w", err)
	}
	if err := p.n.logs.DeleteRange(0, p.last); err != nil {
		return fmt.Errorf("delete the old log: %w", err)
	}

	// DeleteRange leaves the entries that a follower still needs, without an error.
	first, err := o.Logs.FirstIndex()
	if err == nil && first > 0 && first <= p.last {
		return errRetained
	}
	return err
}

// snapshot takes a snapshot that ends after p.last, unless there is one.
func (p *Purge) snapshot() error {
	o := p.n.options
	covered := func() bool {
		list, err := o.Snapshots.List()
		return err == nil && len(list) > 0 && list[0].Index > p.last
	}

	switch space := o.Space(); {
	case covered():
		return nil
	case o.State.View().Index <= p.last && (p.n.running().AppliedIndex() <= p.last || !p.n.AppliedAll()):
		// Nothing after p.last is applied yet: neither a command, nor one of Raft's own entries.
		return ErrNeedsEntry
	case space.Total > 0 && space.Free < o.StateBytes():
		return errors.New("the disk has no space for a snapshot")
	}

	// Raft ignores some of its own entries when it takes a snapshot, and takes none directly after a change of members.
	if err := p.n.running().Snapshot().Error(); err != nil {
		return fmt.Errorf("%w, because a snapshot has failed: %w", ErrNeedsEntry, err)
	}
	if !covered() {
		return ErrNeedsEntry
	}
	return nil
}
