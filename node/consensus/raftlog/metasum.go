package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"chorale/internal/disk"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// summedStore adds a checksum of each snapshot's meta.json to the end of its state.bin. Raft's own checksum covers only
// state.bin, so one flipped bit could change the snapshot's index or term, or the list of voters.
//
// It also deletes old snapshots. Raft's store would choose them by the contents of meta.json, and would delete all
// snapshots if one had lost its ID.
type summedStore struct {
	*raft.FileSnapshotStore
	dir    string // has one directory per snapshot
	retain int    // how many snapshots to keep; at least 1
	logger hclog.Logger
}

const metaSumBytes = 4

// metaSum returns the checksum of the fields that Raft relies on.
func metaSum(m *raft.SnapshotMeta) uint32 {
	text := fmt.Appendf(nil, "%d %d %d %d", m.Version, m.Index, m.Term, m.ConfigurationIndex)
	for _, s := range m.Configuration.Servers {
		text = fmt.Appendf(text, " %d %s %s", s.Suffrage, s.ID, s.Address)
	}
	return crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli))
}

// Create implements raft.SnapshotStore.
func (s summedStore) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	inner, err := s.FileSnapshotStore.Create(version, index, term, c, at, t)
	if err != nil {
		return nil, err
	}

	sum := metaSum(&raft.SnapshotMeta{
		Version: version, Index: index, Term: term, Configuration: c, ConfigurationIndex: at,
	})
	return &summedSink{SnapshotSink: inner, store: s, sum: sum}, nil
}

// List implements raft.SnapshotStore. Like Raft's store, it skips a snapshot whose meta.json is damaged.
func (s summedStore) List() (intact []*raft.SnapshotMeta, err error) {
	all, err := s.FileSnapshotStore.List()
	if err != nil {
		return nil, err
	}

	for _, m := range all {
		switch err := s.verify(m.ID, m); {
		case err == nil:
			intact = append(intact, m)
		case disk.IsShortage(err):
			return nil, err
		case !errors.Is(err, fs.ErrNotExist): // it may just have been deleted
			s.logger.Warn("skipping a snapshot", "error", err)
		}
	}
	return intact, nil
}

// Open implements raft.SnapshotStore.
func (s summedStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m, state, err := s.FileSnapshotStore.Open(id)
	if err != nil && err.Error() == "CRC mismatch" { // Raft has no variable for this error
		err = fmt.Errorf("%w: snapshot %s has a wrong checksum. %s", raftfsm.ErrCorrupt, id, damageAdvice)
	}
	if err != nil {
		return nil, nil, err
	}

	if err := s.verify(id, m); err != nil {
		return nil, nil, errors.Join(err, state.Close())
	}
	return m, struct {
		io.Reader
		io.Closer
	}{io.LimitReader(state, m.Size), state}, nil
}

// verify compares m with the checksum in the snapshot's state.bin, and subtracts the checksum's length from m.Size.
func (s summedStore) verify(id string, m *raft.SnapshotMeta) error {
	dir := filepath.Join(s.dir, id)
	damaged := fmt.Errorf("%w: %s: %s doesn't match %s", raftfsm.ErrCorrupt, dir, metaFile, stateFile)
	m.Size -= metaSumBytes
	if m.Size < 0 {
		return damaged
	}

	f, err := os.Open(filepath.Join(dir, stateFile))
	if err != nil {
		return err
	}
	defer f.Close()

	var sum [metaSumBytes]byte
	_, err = f.ReadAt(sum[:], m.Size)
	if err == io.EOF || (err == nil && binary.LittleEndian.Uint32(sum[:]) != metaSum(m)) {
		return damaged
	}
	return err
}

// nameFormat is how Raft names the directory of a snapshot: by term, index and time.
const nameFormat = "%d-%d-%d"

// parseName returns the numbers in the name of a finished snapshot, or nil for any other name.
func parseName(name string) []uint64 {
	var term, index, ms uint64
	if _, err := fmt.Sscanf(name, nameFormat, &term, &index, &ms); err != nil ||
		name != fmt.Sprintf(nameFormat, term, index, ms) {
		return nil
	}
	return []uint64{term, index, ms}
}

// deleteOld deletes the snapshots before a new one, except for the s.retain-1 newest. It looks only at the names of
// their directories. Later names don't count, because those snapshots could be damaged.
func (s summedStore) deleteOld(id string) error {
	entries, err := os.ReadDir(s.dir)
	if err != nil {
		return err
	}

	if !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == id }) {
		return fmt.Errorf("%w: %s is missing", errOnlySnapshot, id)
	}

	compare := func(a, b string) int { return slices.Compare(parseName(a), parseName(b)) }
	var older []string
	for _, e := range entries {
		if parseName(e.Name()) != nil && compare(e.Name(), id) < 0 {
			older = append(older, e.Name())
		}
	}

	slices.SortFunc(older, compare)
	for _, name := range older[:max(len(older)-(s.retain-1), 0)] {
		err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, name)))
	}
	return err
}

// DeleteBefore implements Pruner. Like deleteOld, it looks only at names, so it also deletes damaged snapshots.
func (s summedStore) DeleteBefore(index uint64) error {
	entries, err := os.ReadDir(s.dir)
	for _, e := range entries {
		if name := parseName(e.Name()); name != nil && name[1] < index {
			err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, e.Name())))
		}
	}
	return errors.Join(syncDir(s.dir), err) // disk.IsFailedSync looks at the first error
}

// summedSink appends the checksum and deletes old snapshots when it is closed.
type summedSink struct {
	raft.SnapshotSink
	store summedStore
	sum   uint32
	done  bool
}

// Close implements raft.SnapshotSink. Only the first call of Close or Cancel has an effect.
func (s *summedSink) Close() error {
	if s.done {
		return nil
	}
	s.done = true

	if _, err := s.Write(binary.LittleEndian.AppendUint32(nil, s.sum)); err != nil {
		return errors.Join(err, s.SnapshotSink.Cancel())
	}
	if err := s.SnapshotSink.Close(); err != nil {
		return err
	}
	return s.store.deleteOld(s.ID())
}

// Cancel implements raft.SnapshotSink.
func (s *summedSink) Cancel() error {
	s.done = true
	return s.SnapshotSink.Cancel()
}
