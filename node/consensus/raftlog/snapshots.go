package raftlog

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"chorale/internal/disk"
	"chorale/node/consensus/raftlog/wal"
	"chorale/node/watchdog"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file opens Raft's directory (OpenDir), and wraps its snapshot store. Raft deletes the entries that a snapshot
// covers. So the wrapper makes each snapshot durable first, and records its end, to notice if it is ever lost.

// raft.FileSnapshotStore uses these names.
const snapshotsDir, stateFile, metaFile = "snapshots", "state.bin", "meta.json"

// limitsFor returns the log's limits for a disk of the given size (0 if unknown). A small disk gets small files,
// because the log frees space only by deleting whole files. The leader serves followers from the cache, which holds
// about 0.2 s of entries at the highest measured publish rate.
func limitsFor(diskBytes int64) wal.Limits {
	const file = 64 << 20
	return wal.Limits{File: min(cmp.Or(diskBytes/32, file), file), Cache: 16 << 20}
}

// ErrOldSnapshot means that a node has refused the leader's snapshot, because the node has a newer one. The leader
// recognizes the error by its text.
var ErrOldSnapshot = errors.New("this node has a newer snapshot")

// position is the index and term of an entry.
type position struct{ index, term uint64 }

// newestKey is the stable store's key for the index and term of the newest snapshot (8 bytes each, little-endian). The
// value survives even if the snapshot's files are lost.
var newestKey = []byte("chorale-newest-snapshot")

func (s *Store) loadNewest() error {
	b, err := s.Get(newestKey)
	switch {
	case err == nil && len(b) == 16:
		s.newest.Store(&position{binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])})
	case err == nil:
		return fmt.Errorf("%w: %s: the end of the newest snapshot has %d bytes, want 16", raftfsm.ErrCorrupt, s.name, len(b))
	case !notFound(err):
		return err
	}
	return nil
}

// setNewest records where a complete snapshot ends, unless the same or a later index is already recorded.
func (s *Store) setNewest(p position) error {
	if old := s.newest.Load(); old != nil && old.index >= p.index {
		return nil
	}

	value := binary.LittleEndian.AppendUint64(nil, p.index)
	if err := s.Set(newestKey, binary.LittleEndian.AppendUint64(value, p.term)); err != nil {
		return err
	}
	s.newest.Store(&p)
	return nil
}

const damageAdvice = "If files were moved, put them back, and if any were added, take them out. " +
	"Otherwise, if the cluster has a leader, run chorale reset on the data directory, and restart the node. " +
	"If no majority can start, see chorale status"

// IsDamage reports whether an error means that Raft's files have wrong contents, or that some are missing.
func IsDamage(err error) bool {
	return errors.Is(err, errDiscontinuous) || errors.Is(err, wal.ErrDamaged) || errors.Is(err, raftfsm.ErrCorrupt)
}

// checkReadable returns an error if a snapshot exists but can't be read. The stores skip such a snapshot, so a passing
// fault of the disk would look like damage.
func checkReadable(dir string) error {
	entries, _ := os.ReadDir(filepath.Join(dir, snapshotsDir)) // the stores don't hide this error
	for _, e := range entries {
		for _, name := range []string{metaFile, stateFile} {
			err := disk.ReadFile(disk.OS(dir), path.Join(snapshotsDir, e.Name(), name), discard)
			if err != nil && !errors.Is(err, fs.ErrNotExist) && parseName(e.Name()) != nil {
				return err
			}
		}
	}
	return nil
}

// OpenDir opens the log and the snapshots in dir and calls Reconcile. retain is the number of snapshots to keep.
func OpenDir(dir string, retain int, logger hclog.Logger) (_ *Store, _ raft.SnapshotStore, err error) {
	defer func() {
		if IsDamage(err) {
			err = cmp.Or(checkReadable(dir), fmt.Errorf("%w. %s", err, damageAdvice))
		}
	}()

	inner, err := openDiskLog(dir)
	if err != nil {
		return nil, nil, fmt.Errorf("open the raft log in %s: %w", dir, err)
	}
	s, err := Wrap(inner, dir)
	if err != nil {
		return nil, nil, err
	}

	files, err := openSnapshots(dir, retain, logger)
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("open the snapshots in %s: %w", dir, err), s.Close())
	}
	snapshots := &snapshots{files, s, filepath.Join(dir, snapshotsDir)}
	if err := s.Reconcile(snapshots); err != nil {
		return nil, nil, errors.Join(err, s.Close())
	}

	g := &fileGuard{files: disk.OS(dir), inner: inner, logger: logger}
	g.dir, err = g.files.Open(".")
	if err != nil {
		return nil, nil, errors.Join(err, s.Close())
	}
	if list, _ := snapshots.List(); len(list) > 0 { // the same call has just succeeded in Reconcile
		g.keep(list[0].ID)
	}
	s.fileGuard = g
	return s, snapshots, nil
}

func syncDir(dir string) error { return disk.OS(dir).SyncDir(".") }

// SalvageSnapshots opens the snapshots in a directory whose log is damaged. The store deletes none of them.
func SalvageSnapshots(dir string) (raft.SnapshotStore, error) {
	return openSnapshots(dir, math.MaxInt, hclog.NewNullLogger())
}

// CreateLog creates an empty log in a directory that has only a snapshot of at most the given term.
func CreateLog(dir string, term uint64) error {
	l, err := openDiskLog(dir)
	if err != nil {
		return err
	}
	return errors.Join(l.SetUint64(termKey, term), l.Close())
}

// openSnapshots opens Raft's snapshot store and syncs its directories. A killed process may have left a snapshot that
// is readable but not durable. Raft must not delete the entries that a snapshot covers until the snapshot is durable.
func openSnapshots(dir string, retain int, log hclog.Logger) (raft.SnapshotStore, error) {
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, math.MaxInt, log) // summedStore deletes old snapshots
	if err != nil {
		for _, errno := range []error{syscall.ENOSPC, syscall.EDQUOT} { // Raft keeps only the text of the cause
			if strings.HasSuffix(err.Error(), errno.Error()) {
				return nil, &fs.PathError{Op: "create a file in", Path: filepath.Join(dir, snapshotsDir), Err: errno}
			}
		}
		return nil, err
	}

	list, err := store.List()
	if err != nil {
		return nil, err
	}
	for _, s := range list {
		if err := syncDir(filepath.Join(dir, snapshotsDir, s.ID)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}

	summed := summedStore{store, filepath.Join(dir, snapshotsDir), retain, log}
	return summed, errors.Join(syncDir(filepath.Join(dir, snapshotsDir)), syncDir(dir))
}

// Snapshots wraps a snapshot store for Raft. The wrapper tells the log about each new snapshot, and hides snapshots
// that are too old to connect to the log. Otherwise Raft could fall back to one of them if the newest is unreadable.
// Raft would then panic, or the node would vote although it has lost acknowledged entries.
func (s *Store) Snapshots(inner raft.SnapshotStore) raft.SnapshotStore {
	return &snapshots{SnapshotStore: inner, log: s}
}

type snapshots struct {
	raft.SnapshotStore
	log *Store
	dir string // "" if the inner store has no directory
}

// Create implements raft.SnapshotStore. It refuses a snapshot that is older than this node's newest snapshot. A leader
// can send an old snapshot before it learns how far this node has advanced. If Create accepted it, Raft would reset the
// state machine, delete the entries that lead to the current state, and then panic because they are missing.
func (s *snapshots) Create(
	version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	if m := s.log.newest.Load(); m != nil && index < m.index {
		return nil, fmt.Errorf("%w: it ends at index %d, the refused one at %d", ErrOldSnapshot, m.index, index)
	}

	end := position{index, term}
	inner, err := s.SnapshotStore.Create(version, index, term, c, at, t)
	if err != nil {
		return nil, s.removeUnfinished(end, err)
	}

	to := &sink{SnapshotSink: inner, store: s, end: end, out: inner}
	if s.dir != "" {
		to.out = disk.InPieces(inner, to.syncState)
		unfinished := filepath.Join(s.dir, inner.ID()+disk.TempSuffix)
		makePrivate(0o700, s.dir, unfinished)
		makePrivate(0o600, filepath.Join(unfinished, stateFile), filepath.Join(unfinished, metaFile))
	}
	return to, nil
}

// makePrivate corrects the modes of Raft's store, which lets everyone read snapshots. They have messages and
// the hashes of tokens.
func makePrivate(mode fs.FileMode, names ...string) {
	for _, name := range names {
		_ = os.Chmod(name, mode) // some file systems have no modes, and a node must still take snapshots there
	}
}

// removeUnfinished removes the temporary files of a snapshot if err isn't nil. Raft's store leaves them behind when the
// disk is full, and they would occupy the remaining space until the next start.
func (s *snapshots) removeUnfinished(end position, err error) error {
	if err == nil || s.dir == "" {
		return err
	}

	files, _ := fs.Glob(os.DirFS(s.dir), fmt.Sprintf("%d-%d-*%s", end.term, end.index, disk.TempSuffix))
	for _, name := range files {
		err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, name)))
	}
	return err
}

// List implements raft.SnapshotStore.
func (s *snapshots) List() ([]*raft.SnapshotMeta, error) {
	defer s.log.watchdog.BeginRead("listing", "the snapshots").End()
	all, err := s.SnapshotStore.List()
	if err != nil {
		return nil, err
	}
	first, last, err := s.log.bounds()
	if err != nil {
		return nil, err
	}

	var usable []*raft.SnapshotMeta
	for _, m := range all {
		// Raft lists a copied directory, such as NAME.bak, under the original's ID, even after the original is deleted.
		if _, err := os.Stat(filepath.Join(s.dir, m.ID)); s.dir != "" && errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if s.log.continues(m.Index, first, last) {
			usable = append(usable, m)
		}
	}
	return usable, nil
}

// Open implements raft.SnapshotStore.
//
// Raft's store reads the whole snapshot in this call, to verify its checksum. No time limit fits all sizes, so Open
// first loads the file into the page cache, with reads that the watchdog sees one by one.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.dir != "" {
		files := s.log.watchdog.Files(disk.OS(s.dir))
		_ = disk.ReadFile(files, path.Join(id, stateFile), discard) // Raft's store reports any error
	}

	m, state, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	return m, watchedSnapshot{state, s.log.watchdog, id}, nil
}

// discard reads to the end.
func discard(r io.Reader) error {
	_, err := io.Copy(io.Discard, r)
	return err
}

type watchedSnapshot struct {
	io.ReadCloser
	watchdog *watchdog.Watchdog
	id       string
}

// Read implements io.Reader.
func (s watchedSnapshot) Read(b []byte) (int, error) {
	defer s.watchdog.BeginRead("reading snapshot", s.id).End()
	return s.ReadCloser.Read(b)
}

// sink writes a snapshot.
type sink struct {
	raft.SnapshotSink
	store *snapshots
	end   position
	done  bool
	out   io.Writer // writes to SnapshotSink
}

// Write implements raft.SnapshotSink.
func (s *sink) Write(b []byte) (int, error) { return s.out.Write(b) }

// syncState syncs the unfinished snapshot, and drops it from the page cache, because it is rarely read. Raft's sink
// doesn't expose its file, so syncState opens it again.
func (s *sink) syncState() error {
	f, err := disk.OS(s.store.dir).Open(path.Join(s.ID()+disk.TempSuffix, stateFile))
	if err != nil {
		return err
	}
	err = f.Sync()
	disk.Forget(f)
	return errors.Join(err, f.Close())
}

// Close implements raft.SnapshotSink. An error marks the Store as failed. Otherwise Raft would only log the error and
// continue, which is unsafe: after a failed sync, later syncs of the directory may succeed without making anything
// durable. A full disk doesn't count as a failure, and Raft tries again later.
func (s *sink) Close() error {
	if s.done {
		return s.SnapshotSink.Close()
	}
	s.done = true

	switch err := s.store.removeUnfinished(s.end, s.finish()); {
	case disk.IsShortage(err):
		return err
	case err != nil:
		return s.store.log.fail("save a snapshot", err)
	}

	if g := s.store.log.fileGuard; g != nil {
		g.keep(s.ID())
	}
	return s.store.log.saved(s.end)
}

// finish makes the snapshot durable. Each snapshot has its own directory. Raft's store syncs that directory's files and
// its parent, but not the directory itself. Without the sync here, a power cut could leave the directory empty, after
// Raft has already deleted older snapshots and entries.
func (s *sink) finish() error {
	if s.store.dir != "" {
		if err := syncDir(filepath.Join(s.store.dir, s.ID()+disk.TempSuffix)); err != nil {
			return errors.Join(err, s.SnapshotSink.Cancel())
		}
	}
	return s.SnapshotSink.Close()
}

// Cancel implements raft.SnapshotSink.
func (s *sink) Cancel() error {
	s.done = true
	return s.store.removeUnfinished(s.end, s.SnapshotSink.Cancel())
}

// saved records a new snapshot while Raft runs. If the last log entry has the snapshot's index but a
// different term, the node must restart. Otherwise Raft would keep comparing the leader's entries with the
// old term, and refuse them all.
func (s *Store) saved(end position) error {
	if err := s.setNewest(end); err != nil {
		return err
	}
	if diverged, err := s.noteDiverged(end); err != nil || !diverged {
		return err
	}

	last, err := s.LastIndex()
	if err != nil || last != end.index {
		return err
	}
	return s.fail("install a snapshot",
		fmt.Errorf("%w: its last entry %d doesn't have the snapshot's term %d", ErrStartAgain, last, end.term))
}
