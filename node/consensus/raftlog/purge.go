package raftlog

import (
	"errors"
	"fmt"

	"chorale/internal/disk"
)

// This file has what an erasure needs to remove old entries and snapshots from the disk. consensus.Purge calls it.
// Both can still contain erased messages, and the log deletes only whole files. So a purge starts a new file, takes a
// snapshot that covers the old ones, and then deletes them and the older snapshots.
//
// Raft's interfaces lack these methods. So the wrappers (Store and snapshots) look for them in the stores they wrap.

// Rotator is a log that can start a new file on request, so that all earlier files can be deleted. An Inner must be one
// if the cluster erases messages.
type Rotator interface{ Rotate() (last uint64) }

// Pruner is a snapshot store that can delete old snapshots on request. A store must be one if the cluster erases
// messages.
type Pruner interface {
	// DeleteBefore durably deletes the snapshots that end before an index. A later snapshot must exist.
	DeleteBefore(index uint64) error
}

var errOnlySnapshot = errors.New("the old snapshots are needed until there is a newer one")

// Rotate makes the next write start a new file, and returns the index of the last entry, or 0.
func (s *Store) Rotate() (last uint64, err error) {
	inner, ok := s.inner.(Rotator)
	if !ok {
		return 0, fmt.Errorf("rotate a log of type %T: %w", s.inner, errors.ErrUnsupported)
	}
	return get(s, "rotate", func() (uint64, error) { return inner.Rotate(), nil })
}

// DeleteBefore implements Pruner. It refuses to delete the newest snapshot, because the log before that is deleted. A
// failed sync marks the Store as failed, for the same reason as in sink.Close.
func (s *snapshots) DeleteBefore(index uint64) error {
	inner, ok := s.SnapshotStore.(Pruner)
	if !ok {
		return fmt.Errorf("delete snapshots of a store of type %T: %w", s.SnapshotStore, errors.ErrUnsupported)
	}
	if newest := s.log.newest.Load(); newest == nil || newest.index < index {
		return fmt.Errorf("%w: none ends at or after index %d yet", errOnlySnapshot, index)
	}

	err := inner.DeleteBefore(index)
	if disk.IsFailedSync(err) {
		return s.log.fail("delete old snapshots", err)
	}
	return err
}
