// Package raftlog stores Raft's log and snapshots, and guards them against damage, failing disks and
// bugs in hashicorp/raft.
package raftlog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"chorale/internal/disk"
	"chorale/node/watchdog"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

var (
	// errFailed marks the first error or timeout of a store. Every later call returns that same error.
	errFailed = errors.New("the raft log has failed")
	// ErrStartAgain marks a failure that can be repaired by restarting the node.
	ErrStartAgain = errors.New("restart the node to repair its raft log")

	errDiscontinuous = errors.New("the raft log is incomplete")
)

// Inner is the storage that a Store guards: a wal.Log, plus a store for Raft's term and vote. Its StoreLogs
// must replace all entries at or after the first new index. If there is a gap before that index, it must also
// discard all older entries.
type Inner interface {
	raft.CommitTrackingLogStore
	raft.StableStore
	io.Closer
}

// Store implements raft.LogStore, raft.MonotonicLogStore and raft.StableStore. Its methods are safe for concurrent
// use if those of the inner store are.
//
// Calls reach the inner store through s.call, s.read, get or s.set, which make the first disk error or timeout final.
// A full disk doesn't count. If Raft would panic at an error, avoidPanic ends its goroutine, so the node can say why it
// stops.
type Store struct {
	inner     Inner
	name      string // for error messages
	watchdog  *watchdog.Watchdog
	syncs     syncRecorder
	fileGuard *fileGuard // nil if the inner store has no directory

	// failed is cancelled at the first failure. context.Cause returns that failure.
	failed    context.Context
	setFailed context.CancelCauseFunc
	// watched is true while Run is active. It stays true if Run returns a failure.
	watched atomic.Bool

	// shortage is the error of the last StoreLogs if disk space or file descriptors ran out. Otherwise it is nil.
	shortage atomic.Pointer[error]
	// newest is the last entry that the newest snapshot covers, or nil.
	newest atomic.Pointer[position]
}

// Wrap returns a Store that guards the inner store. The name appears in error messages.
func Wrap(inner Inner, name string) (*Store, error) {
	s := &Store{inner: inner, name: name, watchdog: watchdog.New()}
	s.failed, s.setFailed = context.WithCancelCause(context.Background())
	if err := s.loadNewest(); err != nil {
		inner.Close()
		return nil, err
	}
	return s, nil
}

// Close closes the inner store. The exception is a failed store with a call in progress, because that call may hang.
// Close then returns at once and leaves the inner store open; the process is about to exit anyway.
func (s *Store) Close() error {
	if s.Err() != nil && s.watchdog.Busy() {
		return s.Err()
	}

	var err error
	if s.fileGuard != nil {
		if lost := s.fileGuard.close(); s.Err() == nil { // otherwise Run has reported the cause
			err = lost
		}
	}
	return errors.Join(err, s.inner.Close())
}

// IsMonotonic implements raft.MonotonicLogStore. Returning true makes Raft delete the log when it installs a snapshot.
// See node/consensus/DESIGN.md.
func (s *Store) IsMonotonic() bool { return true }

// FirstIndex implements raft.LogStore.
func (s *Store) FirstIndex() (uint64, error) { return get(s, "first index", s.inner.FirstIndex) }

// LastIndex implements raft.LogStore.
func (s *Store) LastIndex() (uint64, error) { return get(s, "last index", s.inner.LastIndex) }

// GetLog implements raft.LogStore. The log may lack the last entry that the newest snapshot covers. Raft still compares
// the term of that entry with the leader's log, so GetLog returns an empty entry with the snapshot's term.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	err := s.read(index, log)
	if m := s.newest.Load(); m != nil && m.index == index && index > 1 && errors.Is(err, raft.ErrLogNotFound) {
		*log = raft.Log{Index: index, Term: m.term, Type: raft.LogNoop}
		return nil
	}

	if errors.Is(err, errFailed) {
		s.avoidPanic()
	}
	return err
}

// StoreLog implements raft.LogStore.
func (s *Store) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. On the leader, it adds a checksum to each new entry. On a follower, it verifies
// the checksums. If an entry is damaged, StoreLogs returns an error and the leader resends the entry.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	own := len(logs) > 0 && len(logs[0].Extensions) == 0 // no checksum yet, so this node has created the entries
	err := s.storeLogs(logs)
	if err != nil && len(logs) > 0 && s.changesConfiguration(logs[0], own) {
		return s.fail("store", fmt.Errorf("a change of Raft's configuration wasn't stored: %v: %w", err, ErrStartAgain))
	}
	return err
}

// changesConfiguration reports whether Raft changes its configuration for a write that begins with the given entry.
// Raft does that even if the write fails, and would then count votes and acknowledgments of the wrong nodes.
//
// There are two cases. A leader starts to use the configuration that it writes, unless that is entry 1 (the bootstrap).
// A follower stops using a configuration if the write would replace its entry.
func (s *Store) changesConfiguration(first *raft.Log, own bool) bool {
	if own && first.Type == raft.LogConfiguration && first.Index > 1 {
		return true
	}

	var l raft.Log
	for index := first.Index; s.read(index, &l) == nil; index++ {
		if l.Type == raft.LogConfiguration {
			return true
		}
	}
	return false
}

func (s *Store) storeLogs(logs []*raft.Log) error {
	for _, l := range logs {
		if len(l.Extensions) == 0 {
			raftfsm.Seal(l)
		} else if err := raftfsm.CheckSeal(l); err != nil {
			return fmt.Errorf("damaged on the way from the leader: %w", err)
		}
	}

	begin := time.Now()
	err := s.call("store", func() error {
		if len(logs) > 0 {
			if err := s.checkCommitted(logs); err != nil {
				return err
			}
			if err := s.checkGap(logs[0].Index); err != nil {
				return err
			}
		}
		return s.inner.StoreLogs(logs)
	})
	if err == nil {
		s.syncs.record(time.Since(begin))
	}

	if disk.IsShortage(err) {
		s.shortage.Store(&err)
	} else {
		s.shortage.Store(nil)
	}
	return err
}

// Shortage returns an error if new entries can't be stored at the moment, because the disk is full or
// too many files are open.
func (s *Store) Shortage() error {
	if err := s.shortage.Load(); err != nil {
		return *err
	}
	return nil
}

// checkGap checks that an entry stored at index leaves no gap after the log or the newest snapshot.
func (s *Store) checkGap(index uint64) error {
	last, err := s.inner.LastIndex()
	if m := s.newest.Load(); err == nil && last > 0 && index > last+1 && (m == nil || index > m.index+1) {
		return fmt.Errorf("%w: entry %d can't follow entry %d", errDiscontinuous, index, last)
	}
	return err
}

// DeleteRange implements raft.LogStore. It deletes only from the start of the log, and only up to the newest snapshot.
//
// In two cases, DeleteRange deliberately deletes less than Raft asks for:
//   - Raft deletes conflicting entries before it stores new ones. DeleteRange leaves the conflicting ones, and
//     StoreLogs replaces them. So the old entries survive if the new ones can't be written.
//   - Raft deletes the whole log after it installs a snapshot, but it still needs the entries after the snapshot.
//     DeleteRange keeps those entries.
func (s *Store) DeleteRange(first, last uint64) error {
	start, err := s.FirstIndex()
	m := s.newest.Load()
	if err != nil || m == nil || first > start {
		return err
	}
	return s.call("delete", func() error { return s.inner.DeleteRange(first, min(last, m.index)) })
}

// Set implements raft.StableStore. It stores the candidate of a vote together with the vote's term. Raft writes them
// separately, so a crash could pair a new term with the previous candidate.
func (s *Store) Set(key, value []byte) error {
	if bytes.Equal(key, candidateKey) {
		return s.setCandidate(value)
	}
	return s.set(func() error { return s.inner.Set(key, value) })
}

// SetUint64 implements raft.StableStore.
func (s *Store) SetUint64(key []byte, value uint64) error {
	err := s.set(func() error { return s.inner.SetUint64(key, value) })
	if err != nil {
		s.avoidPanic()
	}
	return err
}

// Get implements raft.StableStore. Raft recognizes a missing key by the text of the inner store's error.
func (s *Store) Get(key []byte) ([]byte, error) {
	value, err := get(s, "get", func() ([]byte, error) { return s.inner.Get(key) })
	if err == nil && bytes.Equal(key, candidateKey) {
		return s.candidateOf(value)
	}
	return value, err
}

// GetUint64 implements raft.StableStore.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	return get(s, "get", func() (uint64, error) { return s.inner.GetUint64(key) })
}
