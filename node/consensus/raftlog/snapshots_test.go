package raftlog

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/jepsen/chaos/faultfs"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestSnapshotSurvivesPowerCut uses a file system on which a name is durable only after its directory was synced.
func TestSnapshotSurvivesPowerCut(t *testing.T) {
	dir := t.TempDir()
	mounted, err := faultfs.Mount(dir)
	if err != nil {
		t.Skip(err)
	}

	write := func() error {
		files, err := openSnapshots(dir, 1, hclog.NewNullLogger())
		log, bad := Wrap(newLog(), dir)
		if err != nil || bad != nil {
			return errors.Join(err, bad)
		}
		defer log.Close()

		store := &snapshots{files, log, filepath.Join(dir, snapshotsDir)}
		sink, err := store.Create(raft.SnapshotVersionMax, 7, 1, raft.Configuration{}, 1, nil)
		if err != nil {
			return err
		}
		return sink.Close()
	}

	// Cut the power as soon as the snapshot is closed.
	err = write()
	if _, off := mounted.PowerOff(faultfs.Drop, nil); err != nil || off != nil {
		t.Fatal(err, off)
	}

	files, err := openSnapshots(dir, 1, hclog.NewNullLogger())
	must.OK(t, err)
	if list, err := files.List(); len(list) != 1 {
		t.Errorf("got %d snapshots and the error %v, want 1", len(list), err)
	}
}

// TestSnapshotIsSyncedInPieces makes syncs fail, to see after how many bytes they happen.
func TestSnapshotIsSyncedInPieces(t *testing.T) {
	dir := t.TempDir()
	mounted, err := faultfs.Mount(dir)
	if err != nil {
		t.Skip(err)
	}
	defer mounted.PowerOff(faultfs.Drop, nil)
	files, err := openSnapshots(dir, 1, hclog.NewNullLogger())
	log, bad := Wrap(newLog(), dir)
	if err != nil || bad != nil {
		t.Fatal(err, bad)
	}
	defer log.Close()
	store := &snapshots{files, log, filepath.Join(dir, snapshotsDir)}
	sink, err := store.Create(raft.SnapshotVersionMax, 7, 1, raft.Configuration{}, 1, nil)
	must.OK(t, err)
	defer sink.Cancel()
	mounted.Add(&faultfs.Rule{Ops: []faultfs.Op{faultfs.Sync}, Glob: stateFile, Errno: syscall.EIO, Once: true})
	for i, want := range []error{nil, syscall.EIO} {
		if _, err := sink.Write(make([]byte, disk.PieceBytes/2)); !errors.Is(err, want) {
			t.Errorf("write %d returned %v, want %v", i, err, want)
		}
	}
}

// TestSnapshotIsPrivate checks that only the owner can read a snapshot, whatever the umask is.
func TestSnapshotIsPrivate(t *testing.T) {
	dir := t.TempDir()
	s, snapshots, err := OpenDir(dir, 1, hclog.NewNullLogger())
	must.OK(t, err)
	defer s.Close()
	_, transport := raft.NewInmemTransport("")
	sink, err := snapshots.Create(raft.SnapshotVersionMax, 1, 1, raft.Configuration{}, 1, transport)
	if err == nil {
		err = sink.Close()
	}
	must.OK(t, err)
	for _, name := range []string{"", sink.ID(), sink.ID() + "/" + stateFile, sink.ID() + "/" + metaFile} {
		if info, err := os.Stat(filepath.Join(dir, snapshotsDir, name)); err != nil {
			t.Error(err)
		} else if info.Mode()&0o077 != 0 {
			t.Errorf("%s has mode %v", info.Name(), info.Mode())
		}
	}
}
