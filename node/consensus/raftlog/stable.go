package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/node/consensus/raftlog/wal"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

const (
	stableFile = "stable.db"
	// lockWait limits how long bbolt waits for its file lock. The lock should be free: the node has
	// locked the data directory.
	lockWait = time.Second
)

// diskLog combines Raft's log with the stable store, which holds the term, the vote and the end of the newest snapshot.
type diskLog struct {
	*wal.Log
	*stable
	end *os.File // records how far the log was durable, so that a start notices a lost end; see endFile
}

// StoreLogs implements raft.LogStore.
func (l diskLog) StoreLogs(logs []*raft.Log) error {
	err := l.Log.StoreLogs(logs)
	if err == nil {
		noteEnd(l.end, l.End())
	}
	return err
}

func (l diskLog) Close() error {
	return errors.Join(l.Log.Close(), l.end.Close(), l.db.Close(), l.file.Close())
}

// openDiskLog opens the log and the stable store in dir, or creates them.
func openDiskLog(dir string) (l diskLog, err error) {
	// The log is created before the stable store. So if only the stable store exists, the log was lost.
	stables, _ := fs.Glob(os.DirFS(dir), stableFile)
	logs, _ := fs.Glob(os.DirFS(dir), strings.Repeat("[0-9]", 8)+".wal")
	if len(stables) > 0 && len(logs) == 0 {
		return l, fmt.Errorf("%w: all .wal files are missing", errDiscontinuous)
	}

	space, _ := disk.SpaceOf(dir) // zero if it is unknown
	l.Log, err = wal.OpenReaching(disk.OS(dir), ".", limitsFor(space.Total), readEnd(dir))
	if err != nil {
		return l, err
	}
	l.end, err = os.OpenFile(filepath.Join(dir, endFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return l, errors.Join(err, l.Log.Close())
	}

	if len(stables) == 0 {
		err = createStable(dir)
	} else {
		err = rewriteStable(dir)
	}
	if err == nil {
		l.stable, err = openStable(filepath.Join(dir, stableFile))
	}
	if err != nil {
		err = errors.Join(err, l.Log.Close(), l.end.Close())
	}
	return l, err
}

// stable is a raft.StableStore in a bbolt file. bbolt doesn't notice damaged values, and panics on damaged pages. So
// each value has a checksum, and panics become errors.
type stable struct {
	path string
	file disk.File // stays open, so that a deleted file can be restored

	mu     sync.Mutex // guards the following fields
	db     *raftboltdb.BoltStore
	closed bool // the last call to reopen failed, so the next call must retry
}

// createStable creates an empty database under a temporary name, and renames it. bbolt can never open a file whose
// creation was interrupted.
func createStable(dir string) error {
	path := filepath.Join(dir, stableFile)
	s := &stable{path: path + disk.TempSuffix}
	if err := os.RemoveAll(s.path); err != nil {
		return err
	}

	if err := s.open(); err != nil {
		return err
	}
	if err := s.db.Close(); err != nil {
		return err
	}

	if err := os.Rename(s.path, path); err != nil {
		return err
	}
	return syncDir(dir)
}

// rewriteStable replaces the database by a durable copy. An earlier process may have left pages that can be read, but
// aren't on the disk. If their sync has failed, another sync wouldn't write them.
func rewriteStable(dir string) error {
	b, err := os.ReadFile(filepath.Join(dir, stableFile))
	if err != nil {
		return err
	}
	return disk.WriteBytes(disk.OS(dir), ".", stableFile, b)
}

func openStable(path string) (s *stable, err error) {
	s = &stable{path: path}
	if err = s.open(); err == nil {
		s.file, err = disk.OS(filepath.Dir(path)).Open(filepath.Base(path))
	}
	return s, err
}

// reopen calls undelete on the database file. If the file had to be restored, it opens the database again.
// The file guard calls it. A restored file is a copy, and bbolt would otherwise go on writing to the deleted original.
func (s *stable) reopen(undelete func(disk.File) (bool, error)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if done, err := undelete(s.file); err != nil || (!done && !s.closed) {
		return err
	}

	err := errors.Join(s.db.Close(), s.open())
	s.closed = err != nil
	return err
}

func (s *stable) open() error {
	err := recoverPanic(func() error {
		db, err := raftboltdb.New(raftboltdb.Options{Path: s.path, BoltOptions: &bbolt.Options{Timeout: lockWait}})
		if err != nil {
			return err
		}
		s.db = db
		return nil
	})

	if errors.Is(err, bolterrors.ErrInvalid) || errors.Is(err, bolterrors.ErrChecksum) ||
		errors.Is(err, bolterrors.ErrVersionMismatch) || strings.Contains(fmt.Sprint(err), "file size too small") {
		err = fmt.Errorf("%w: %w", raftfsm.ErrCorrupt, err)
	}
	if err != nil {
		return fmt.Errorf("open %s: %w", s.path, disk.ParseFull(err))
	}
	return nil
}

// Set stores the value twice, in two transactions. If the newest meta page is damaged, bbolt silently drops the last
// transaction. With a single write, the node would then forget its last vote.
func (s *stable) Set(key, value []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	sealed := binary.LittleEndian.AppendUint32(slices.Clone(value), sumOf(key, value))
	return disk.ParseFull(recoverPanic(func() error {
		if err := s.db.Set(key, sealed); err != nil {
			return err
		}
		return s.db.Set(key, sealed)
	}))
}

func (s *stable) Get(key []byte) (value []byte, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	err = recoverPanic(func() error {
		value, err = s.db.Get(key)
		return err
	})
	if err != nil {
		return nil, err
	}

	end := len(value) - 4
	if end < 0 || binary.LittleEndian.Uint32(value[end:]) != sumOf(key, value[:end]) {
		return nil, fmt.Errorf("%w: the value of %s in %s has a wrong checksum", raftfsm.ErrCorrupt, key, stableFile)
	}
	return value[:end], nil
}

func sumOf(key, value []byte) uint32 { return message.SumMore(message.SumMore(0, key), value) }

func (s *stable) SetUint64(key []byte, value uint64) error {
	return s.Set(key, binary.LittleEndian.AppendUint64(nil, value))
}

func (s *stable) GetUint64(key []byte) (uint64, error) {
	b, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(b) != 8 {
		return 0, fmt.Errorf("%w: the value of %s in %s has %d bytes, want 8", raftfsm.ErrCorrupt, key, stableFile, len(b))
	}
	return binary.LittleEndian.Uint64(b), nil
}

func recoverPanic(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // bbolt uses mmap, so a truncated file causes a memory fault
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", raftfsm.ErrCorrupt, p)
		}
	}()
	return f()
}
