package raftlog

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/node/watchdog"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// faulty is an inner store that can fail or hang.
type faulty struct {
	*memory
	calls int           // of StoreLogs
	write error         // result of writes
	read  error         // of GetLog
	hang  chan struct{} // if not nil, writes wait until it is closed

	closed bool
}

func newFaulty() *faulty { return &faulty{memory: newLog()} }

func (f *faulty) Close() error { f.closed = true; return nil }

func (f *faulty) fault() error {
	if f.hang != nil {
		<-f.hang
	}
	return f.write
}

func (f *faulty) StoreLogs(logs []*raft.Log) error {
	f.calls++
	if err := f.fault(); err != nil {
		return err
	}
	return f.Log.StoreLogs(logs)
}

func (f *faulty) DeleteRange(first, last uint64) error {
	if err := f.fault(); err != nil {
		return err
	}
	return f.Log.DeleteRange(first, last)
}

func (f *faulty) SetUint64(key []byte, v uint64) error {
	if err := f.fault(); err != nil {
		return err
	}
	return f.memory.SetUint64(key, v)
}

func (f *faulty) GetLog(index uint64, l *raft.Log) error {
	if f.read != nil {
		return f.read
	}
	return f.Log.GetLog(index, l)
}

var errDisk = errors.New("input/output error")

// TestFirstFailureIsFinal calls the store after a failed write. It returns the same error, and doesn't call the inner
// store again, although that would work.
func TestFirstFailureIsFinal(t *testing.T) {
	inner := newFaulty()
	s := wrap(t, inner)
	inner.write = errDisk
	first := s.StoreLog(&raft.Log{Index: 1, Term: 1})
	if !errors.Is(first, errDisk) || !errors.Is(first, errFailed) || !strings.Contains(first.Error(), "test.db: store") {
		t.Fatalf("the first failure is %q", first)
	}

	// The disk works again, but the store must not use it.
	inner.write = nil
	calls := inner.calls
	var l raft.Log
	for name, err := range map[string]error{
		"StoreLogs":   s.StoreLogs([]*raft.Log{{Index: 1}}),
		"DeleteRange": s.DeleteRange(1, 1),
		"GetLog":      s.GetLog(1, &l),
		"Set":         s.Set([]byte("k"), nil),
		"SetUint64":   s.SetUint64([]byte("k"), 1),
		"Err":         s.Err(),
		"Run":         s.Run(t.Context()),
	} {
		if err != first {
			t.Errorf("%s returned %v", name, err)
		}
	}
	if _, err := s.FirstIndex(); err != first {
		t.Errorf("FirstIndex returned %v", err)
	}
	if inner.calls != calls {
		t.Error("the inner store was called again")
	}
}

// TestNotFoundIsNoFailure checks the errors that Raft recognizes.
func TestNotFoundIsNoFailure(t *testing.T) {
	s := wrap(t, newFaulty())
	var l raft.Log
	if err := s.GetLog(7, &l); err != raft.ErrLogNotFound {
		t.Errorf("read a missing entry: %v", err)
	}
	if _, err := s.Get([]byte("k")); err == nil || err.Error() != "not found" {
		t.Errorf("read a missing key: %v", err)
	}
	if err := s.Err(); err != nil {
		t.Error(err)
	}
}

func TestReadFailure(t *testing.T) {
	inner := newFaulty()
	s := wrap(t, inner)
	inner.read = errDisk
	var l raft.Log
	if err := s.GetLog(1, &l); !errors.Is(err, errFailed) || s.Err() == nil {
		t.Errorf("GetLog returned %v, the failure is %v", err, s.Err())
	}
}

// TestHangingWrite lets a write hang. The store fails meanwhile, and stays failed when the write succeeds later.
func TestHangingWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner := newFaulty()
		s := wrap(t, inner)
		inner.hang = make(chan struct{})
		stored := make(chan error, 1)
		start := time.Now()
		go func() { stored <- s.StoreLog(&raft.Log{Index: 1}) }()
		err := s.Run(t.Context())
		if !errors.Is(err, errFailed) || !strings.Contains(err.Error(), "at most 10s") {
			t.Errorf("Run returned %v", err)
		}
		if d := time.Since(start); d < watchdog.Deadline || d > watchdog.Deadline*13/10 {
			t.Errorf("Run returned after %v, want %v to %v", d, watchdog.Deadline, watchdog.Deadline*13/10)
		}
		if got := s.Close(); got != err || inner.closed {
			t.Errorf("Close returned %v and must not wait for the write", got)
		}
		close(inner.hang)
		if got := <-stored; got != err {
			t.Errorf("the write returned %v", got)
		}
		if got := s.Close(); got != nil || !inner.closed {
			t.Errorf("Close returned %v", got)
		}
	})
}

func TestSlowWriteIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner := newFaulty()
		s := wrap(t, inner)
		ctx, cancel := context.WithCancel(t.Context())
		ran := make(chan error, 1)
		go func() { ran <- s.Run(ctx) }()
		inner.hang = make(chan struct{})
		time.AfterFunc(watchdog.Deadline-time.Second, func() { close(inner.hang) })
		if err := s.StoreLog(&raft.Log{Index: 1}); err != nil {
			t.Error(err)
		}
		cancel()
		if err := <-ran; err != nil {
			t.Error(err)
		}
	})
}

// TestRaftEndsWithoutPanic lets Raft fail to save its term. It would panic, but its goroutine ends instead.
func TestRaftEndsWithoutPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner := newFaulty()
		s := wrap(t, inner)
		c := raft.DefaultConfig()
		c.LocalID, c.Logger = "a", hclog.NewNullLogger()
		_, trans := raft.NewInmemTransport("a")
		defer trans.Close()
		snaps := s.Snapshots(raft.NewInmemSnapshotStore())
		servers := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}
		must.OK(t, raft.BootstrapCluster(c, s, s, snaps, trans, servers))
		r, err := raft.NewRaft(c, &recorder{}, s, s, snaps, trans)
		must.OK(t, err)

		inner.write = errDisk // the first election saves the term
		if err := s.Run(t.Context()); !errors.Is(err, errDisk) || !strings.Contains(err.Error(), "test.db: set") {
			t.Errorf("Run returned %v", err)
		}
		if err := r.Shutdown().Error(); err != nil {
			t.Error(err)
		}

		// The same applies after Run has returned.
		returned, ended := false, make(chan struct{})
		go func() {
			defer close(ended)
			_ = s.SetUint64([]byte("CurrentTerm"), 9)
			returned = true
		}()
		<-ended
		if returned {
			t.Error("SetUint64 returned after the failure")
		}
	})
}

// failingSnapshots is a snapshot store that can't sync.
type failingSnapshots struct{ raft.SnapshotStore }

type failingSink struct{ raft.SnapshotSink }

func (s failingSnapshots) Create(
	v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	return failingSink{sink}, err
}

func (s failingSink) Close() error { return errDisk }

// TestFailedSnapshotIsFinal fails to sync a snapshot. Later syncs of the directory may succeed without making anything
// durable, and the log would be truncated nevertheless. The simulation found that.
func TestFailedSnapshotIsFinal(t *testing.T) {
	s := wrap(t, newFaulty())
	sink, err := s.Snapshots(failingSnapshots{raft.NewInmemSnapshotStore()}).Create(1, 10, 1, raft.Configuration{}, 1, nil)
	must.OK(t, err)
	if err := sink.Close(); !errors.Is(err, errDisk) || !errors.Is(err, errFailed) {
		t.Errorf("Close returned %v", err)
	}
	if err := s.StoreLog(&raft.Log{Index: 1, Term: 1}); !errors.Is(err, errDisk) {
		t.Errorf("StoreLog after the failure returned %v", err)
	}
}

// failingPruner is a snapshot store that can't delete old snapshots.
type failingPruner struct {
	raft.SnapshotStore
	err error
}

func (p failingPruner) DeleteBefore(uint64) error { return p.err }

func TestPurgeKeepsTheNewestSnapshot(t *testing.T) {
	s := wrap(t, newFaulty())
	pruner := s.Snapshots(failingPruner{err: errors.New("the snapshots are deleted")}).(Pruner)
	for _, when := range []string{"without a snapshot", "with an older snapshot"} {
		if err := pruner.DeleteBefore(10); !errors.Is(err, errOnlySnapshot) {
			t.Errorf("%s: DeleteBefore returned %v", when, err)
		}
		must.OK(t, s.setNewest(position{index: 9, term: 1}))
	}
}

// A purge syncs the directory of the snapshots too, and retries after any error.
func TestFailedSyncOfPurgeIsFinal(t *testing.T) {
	for op, final := range map[string]bool{"sync": true, "remove": false} {
		s := wrap(t, newFaulty())
		must.OK(t, s.setNewest(position{index: 10, term: 1}))
		inner := failingPruner{err: &fs.PathError{Op: op, Path: snapshotsDir, Err: syscall.EIO}}
		err := s.Snapshots(inner).(Pruner).DeleteBefore(10)
		if hasFailed := s.Err() != nil; !errors.Is(err, syscall.EIO) || hasFailed != final {
			t.Errorf("%s: DeleteBefore returned %v, and the store's error is %v", op, err, s.Err())
		}
	}
}

var errFull = &fs.PathError{Op: "write", Path: "00000001.wal", Err: syscall.ENOSPC}

// filling is an inner store on a disk that can be full.
type filling struct {
	*memory
	full atomic.Bool
}

func (f *filling) Close() error { return nil }

func (f *filling) StoreLogs(logs []*raft.Log) error {
	if f.full.Load() {
		return errFull
	}
	return f.Log.StoreLogs(logs)
}

func (f *filling) SetUint64(key []byte, v uint64) error {
	if f.full.Load() {
		return errFull
	}
	return f.memory.SetUint64(key, v)
}

// TestFullDisk stores entries on a full disk, which is no failure. A vote waits for space.
func TestFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner := &filling{memory: newLog()}
		s := wrap(t, inner)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)
		synctest.Wait()

		// An entry is refused, and the store keeps running.
		inner.full.Store(true)
		if err := s.StoreLog(&raft.Log{Index: 1, Term: 1}); !disk.IsShortage(err) || s.Err() != nil ||
			!disk.IsShortage(s.Shortage()) {
			t.Fatalf("StoreLog returned %v; failure %v, shortage %v", err, s.Err(), s.Shortage())
		}

		// A vote waits.
		voted := make(chan error)
		go func() { voted <- s.SetUint64([]byte("term"), 2) }()
		time.Sleep(time.Hour)
		select {
		case err := <-voted:
			t.Fatalf("SetUint64 returned %v on a full disk", err)
		default:
		}

		// With space, both succeed.
		inner.full.Store(false)
		if err := <-voted; err != nil {
			t.Error(err)
		}
		if err := s.StoreLog(&raft.Log{Index: 1, Term: 1}); err != nil || s.Shortage() != nil {
			t.Errorf("StoreLog with space again: %v, shortage %v", err, s.Shortage())
		}
	})
}

// TestFullDiskInAConflict deletes entries to store a leader's in their place, as Raft does, while the disk is full.
// Raft then goes on as if the old entries were still there, so they must be.
func TestFullDiskInAConflict(t *testing.T) {
	inner := newFaulty()
	s := wrap(t, inner)
	for i := range uint64(3) {
		must.OK(t, s.StoreLog(&raft.Log{Index: i + 1, Term: 1}))
	}
	must.OK(t, s.DeleteRange(2, 3))
	inner.write = errFull
	if err := s.StoreLog(&raft.Log{Index: 2, Term: 2}); !disk.IsShortage(err) || s.Err() != nil {
		t.Errorf("StoreLog returned %v; failure %v", err, s.Err())
	}
	for i := range uint64(3) {
		var l raft.Log
		if err := s.GetLog(i+1, &l); err != nil || l.Term != 1 {
			t.Errorf("entry %d has term %d, %v; want term 1", i+1, l.Term, err)
		}
	}
	inner.write = nil
	if err := s.StoreLog(&raft.Log{Index: 2, Term: 2}); err != nil {
		t.Error(err)
	}
	if last, err := s.LastIndex(); last != 2 || err != nil {
		t.Errorf("the log ends at %d, %v; want 2", last, err)
	}
}
