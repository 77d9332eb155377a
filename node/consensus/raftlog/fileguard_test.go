package raftlog

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/node/watchdog"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// usedDir is a Raft directory in which an operator runs commands.
type usedDir struct {
	*Store
	t         *testing.T
	path      string
	snapshots raft.SnapshotStore
}

// newUsedDir returns an open directory with a snapshot up to entry 2, and a file for each of the entries 2 to 4.
func newUsedDir(t *testing.T) *usedDir {
	d := &usedDir{t: t, path: filepath.Join(t.TempDir(), "raft[1]")}
	d.must(d.open())
	for index := uint64(1); index <= 4; index++ {
		d.must(d.Close(), d.open())
		d.add(index)
	}
	d.snapshot(2)
	return d
}

func (d *usedDir) must(errs ...error) {
	d.t.Helper()
	if err := errors.Join(errs...); err != nil {
		d.t.Fatal(err)
	}
}

func (d *usedDir) open() (err error) {
	d.Store, d.snapshots, err = OpenDir(d.path, 2, hclog.NewNullLogger())
	return err
}

func (d *usedDir) add(index uint64) {
	d.must(d.SetUint64(termKey, index), d.StoreLog(&raft.Log{Index: index, Term: 1}))
	d.Committed(index)
}

func (d *usedDir) snapshot(index uint64) {
	sink, err := d.snapshots.Create(raft.SnapshotVersionMax, index, 1, raft.Configuration{}, 1, nil)
	d.must(err)
	_, err = sink.Write([]byte("state"))
	d.must(err, sink.Close(), d.DeleteRange(1, index-1))
}

func (d *usedDir) run(command string) {
	c := exec.Command("sh", "-ec", command)
	c.Dir = d.path
	d.must(c.Run())
}

// restart checks that the next start finds everything up to an entry.
func (d *usedDir) restart(want uint64) {
	d.must(d.Close(), d.open())
	last, _ := d.LastIndex()
	term, _ := d.GetUint64(termKey)
	list, _ := d.snapshots.List()
	if last != want || term != want || len(list) == 0 {
		d.t.Fatalf("entry %d, term %d, %d snapshots; want entry and term %d, and a snapshot", last, term, len(list), want)
	}
	for _, m := range list {
		_, state, err := d.snapshots.Open(m.ID)
		d.must(err)
		d.must(state.Close())
	}
}

func TestFilesDeletedWhileOpen(t *testing.T) {
	for _, command := range []string{"rm *.wal", "rm stable.db", "rm snapshots/*/state.bin", "rm -r *"} {
		t.Run(command, func(t *testing.T) {
			d := newUsedDir(t)
			d.run(command)
			d.add(5)
			d.must(d.fileGuard.check())
			d.add(6)
			d.restart(6)
			d.run(command) // just before the node stops
			d.restart(6)
			d.must(d.Close())
		})
	}
}

func TestSnapshotAfterCleanup(t *testing.T) {
	for _, command := range []string{"rm *.wal", "for s in snapshots/*; do cp -R $s $s.bak; done"} {
		t.Run(command, func(t *testing.T) {
			d := newUsedDir(t)
			d.run(command)
			d.snapshot(4)
			d.restart(4)
			d.must(d.Close())
		})
	}
}

func TestFilesLostWhileOpen(t *testing.T) {
	for _, command := range []string{
		`rm -r "$PWD"`, `mv "$PWD" ../old; mkdir "$PWD"`, "for f in *.wal; do : >$f; done",
		"for f in *.wal; do cp $f x; mv x $f; done",
	} {
		synctest.Test(t, func(t *testing.T) {
			d := newUsedDir(t)
			defer d.Close()
			d.run(command)
			ctx, cancel := context.WithTimeout(t.Context(), watchdog.Deadline)
			defer cancel()
			if err := d.Run(ctx); !errors.Is(err, errFailed) {
				t.Errorf("%s: %v, want %v", command, err, errFailed)
			}
		})
	}
}

func TestFilesDeletedWhileClosed(t *testing.T) {
	for _, command := range []string{
		"rm *.wal", "rm *.wal; touch old.wal", "rm *[1-4].wal", "rm *4.wal", "rm *5.wal", "rm -r snapshots",
	} {
		d := newUsedDir(t)
		d.must(d.Close())
		d.run(command)
		if d.open() == nil {
			t.Errorf("%s: the loss wasn't noticed", command)
		}
	}
}

// TestOnlyEmptyFileLeft deletes all files of the log except the newest. After a write to a full disk, that one has no
// entries.
func TestOnlyEmptyFileLeft(t *testing.T) {
	d := newUsedDir(t)
	d.restart(4)
	d.must(d.StoreLogs(nil), d.Close())
	d.run("rm *[1-5].wal")
	if err := d.open(); !errors.Is(err, errDiscontinuous) {
		t.Errorf("got %v, want %v", err, errDiscontinuous)
	}
}

// TestIdleLogStoresCommitIndex kills a node after its last entry was committed. No leader may replace that entry.
func TestIdleLogStoresCommitIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newUsedDir(t)
		ctx, cancel := context.WithTimeout(t.Context(), watchdog.Deadline+time.Millisecond)
		defer cancel()
		d.must(d.Run(ctx))
		d.run("cp -R . ../killed")
		d.path = filepath.Join(d.path, "../killed")
		d.must(d.Close(), d.open())
		defer d.Close()
		if err := d.StoreLog(&raft.Log{Index: 4, Term: 2}); !errors.Is(err, ErrForked) {
			t.Errorf("got %v, want %v", err, ErrForked)
		}
	})
}

// noDescriptors is a file system that can't open files.
type noDescriptors struct{ disk.FS }

func (noDescriptors) Open(string) (disk.File, error) { return nil, syscall.EMFILE }

func TestSnapshotKeptAfterShortage(t *testing.T) {
	d := newUsedDir(t)
	files := d.fileGuard.files
	d.fileGuard.files = noDescriptors{files}
	d.snapshot(4)
	d.must(d.fileGuard.check())
	d.fileGuard.files = files
	d.must(d.fileGuard.check())
	d.run("rm -r snapshots")
	d.restart(4)
	d.must(d.Close())
}
