package raftlog

import (
	"errors"
	"fmt"

	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// The log, the snapshots and the stable store (Raft's term and vote) are separate files. A crash or a lost file can
// leave them in disagreement. This file compares them at the start of a node. It finishes what a crash has interrupted,
// and returns an error if the node has lost entries or a vote.
//
// s.newest is where the newest snapshot that this node ever had ends. The stable store keeps it, so it is known even if
// that snapshot is lost.

var termKey = []byte("CurrentTerm") // Raft uses this name

// divergedKey is the stable store's key for the newest index at which the log has differed from a snapshot.
// Entries up to that index may never have been committed. Deleting them isn't enough, because deleted entries
// can reappear at the next start.
var divergedKey = []byte("chorale-diverged")

// Reconcile checks that there is no gap between the newest snapshot and the log, and deletes entries that the snapshot
// has replaced. Call it before Raft starts, and pass the store that s.Snapshots returns.
func (s *Store) Reconcile(snapshots raft.SnapshotStore) error {
	if diverged, err := s.GetUint64(divergedKey); err == nil { // List reports any failure
		if err := s.DeleteRange(0, diverged); err != nil {
			return err
		}
	}
	if err := s.deleteOutdated(); err != nil { // finish an interrupted deletion, or List would find a gap
		return err
	}

	usable, err := snapshots.List()
	if err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	first, last, err := s.bounds()
	if err != nil {
		return err
	}

	if first > 0 || len(usable) > 0 {
		if err := s.checkTerm(last, usable); err != nil {
			return err
		}
	}
	if committed, _ := s.inner.GetCommitIndex(); last == 0 && committed > 0 &&
		(len(usable) == 0 || usable[0].Index < committed) {
		return fmt.Errorf("%w: %s: it is empty, but had entry %d, which is in no snapshot",
			errDiscontinuous, s.name, committed)
	}

	// Without a snapshot, the log must have everything from entry 1.
	if len(usable) == 0 {
		if m := s.newest.Load(); m != nil && (first != 1 || last < m.index) {
			return fmt.Errorf("%w: %s: the newest snapshot, which ends at index %d, is missing or damaged, "+
				"and the log has only entries %d to %d",
				errDiscontinuous, s.name, m.index, first, last)
		}
		if first > 1 {
			return fmt.Errorf("%w: %s: it starts at index %d, and no snapshot has the entries before that",
				errDiscontinuous, s.name, first)
		}
		return nil
	}

	end := position{usable[0].Index, usable[0].Term}
	if err := s.setNewest(end); err != nil {
		return err
	}
	if err := s.deleteReplaced(end, first, last); err != nil {
		return err
	}
	return s.deleteOutdated()
}

// deleteOutdated deletes the whole log if it continues after the newest snapshot, but in an earlier term. Such entries
// can never be committed.
func (s *Store) deleteOutdated() error {
	first, last, err := s.bounds()
	m := s.newest.Load()
	if err != nil || m == nil || last <= m.index {
		return err
	}

	var l raft.Log
	if err := s.read(last, &l); err != nil || l.Term >= m.term {
		return err
	}
	return s.call("delete", func() error { return s.inner.DeleteRange(first, last) })
}

// UndoBootstrap removes what an interrupted raft.BootstrapCluster has left, so that it can be called again. That
// function stores term 1 before the first entry. Nothing else leaves term 1 without an entry or a snapshot: the first
// election is for term 2.
func (s *Store) UndoBootstrap() error {
	term, _ := s.GetUint64(termKey) // 0 if it is missing; LastIndex reports any failure
	last, err := s.LastIndex()
	if err != nil || term != 1 || last > 0 || s.newest.Load() != nil {
		return err
	}
	return s.SetUint64(termKey, 0)
}

// checkTerm checks that the stored term exists, and isn't lower than that of the last entry or the newest snapshot.
// Raft stores a term before any entry or snapshot of that term. So otherwise the node may have forgotten a vote,
// and could vote twice.
func (s *Store) checkTerm(last uint64, snapshots []*raft.SnapshotMeta) error {
	term, err := s.GetUint64(termKey)
	if err != nil {
		return fmt.Errorf("%w: %s: Raft's term and vote are missing, but there are entries or snapshots",
			errDiscontinuous, s.name)
	}

	var l raft.Log
	if err := s.read(last, &l); err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	newest := l.Term
	if len(snapshots) > 0 {
		newest = max(newest, snapshots[0].Term)
	}

	if newest > term {
		return fmt.Errorf("%w: %s: %s is older than the log: it has term %d, but the log has reached term %d",
			errDiscontinuous, s.name, stableFile, term, newest)
	}
	return nil
}

func (s *Store) bounds() (first, last uint64, err error) {
	if first, err = s.FirstIndex(); err == nil {
		last, err = s.LastIndex()
	}
	return first, last, err
}

// continues reports whether the log entries [first, last] follow the snapshot at the given index without a gap. If this
// node once had a newer snapshot, the log must also reach the end of that newer snapshot.
func (s *Store) continues(index, first, last uint64) bool {
	m := s.newest.Load()
	if m == nil || index >= m.index {
		return first <= index+1
	}
	return first > 0 && first <= index+1 && last >= m.index
}

// deleteReplaced deletes the entries that the snapshot covers, unless the log agrees with the snapshot. They agree if
// the log has an entry with the snapshot's index and term.
func (s *Store) deleteReplaced(end position, first, last uint64) error {
	if first == 0 || first > end.index {
		return nil
	}
	if diverged, err := s.noteDiverged(end); err != nil || (!diverged && last >= end.index) {
		return err
	}
	return s.DeleteRange(first, min(last, end.index))
}

// noteDiverged reports whether the log has an entry at the end of a snapshot, but with another term. If
// so, it sets divergedKey.
func (s *Store) noteDiverged(end position) (bool, error) {
	var l raft.Log
	switch err := s.read(end.index, &l); {
	case errors.Is(err, raft.ErrLogNotFound):
		return false, nil
	case err != nil || l.Term == end.term:
		return false, err
	}
	return true, s.set(func() error { return s.inner.SetUint64(divergedKey, end.index) })
}

var ownerKey = []byte("chorale-owner")

// Bind ties the log and the votes to a data directory, which the incarnation identifies. It returns an error if they
// come from another one.
func (s *Store) Bind(incarnation uint64) error {
	switch owner, err := s.GetUint64(ownerKey); {
	case err != nil && notFound(err):
		return s.SetUint64(ownerKey, incarnation)
	case err != nil || owner == incarnation:
		return err
	}
	return fmt.Errorf("%w: %s: %s belongs to another node. %s", raftfsm.ErrCorrupt, s.name, stableFile, damageAdvice)
}
