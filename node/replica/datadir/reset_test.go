package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/must"
)

// TestInterruptedReset interrupts a reset after each file. No node may start with the rest, and the next reset must put
// all files into one place. The directory raft is a link, if possible to another disk.
func TestInterruptedReset(t *testing.T) {
	dir := t.TempDir()
	other, err := os.MkdirTemp("/dev/shm", "")
	if err != nil {
		other = t.TempDir()
	}
	defer os.RemoveAll(other)
	must.OK(t, os.Symlink(other, filepath.Join(dir, raftDir)))
	files := []string{peersFile, "raft/00000001.wal", "raft/stable.db", "raft/snapshots/1-2-3/state.bin"}
	for moves := 1; moves <= len(files); moves++ {
		d, err := Open(dir, "a")
		must.OK(t, err)
		for _, name := range files {
			must.OK(t, errors.Join(d.Files.MkdirAll(filepath.Dir(name)), os.WriteFile(d.full(name), nil, 0o600)))
		}
		must.OK(t, d.Close())

		r, err := BeginReset(dir)
		must.OK(t, err)
		old, left := r.dir.newOldData(r.names), moves
		_ = r.each(func(name string) error {
			left--
			if left < 0 {
				return errors.New("interrupted")
			}
			return old.add(name, os.Rename)
		}, old)
		must.OK(t, r.Close())
		if _, err := Open(dir, "a"); RefusalOf(err) == nil {
			t.Fatalf("after %d moves: got %v, want a refusal", moves, err)
		}

		r, err = BeginReset(dir)
		must.OK(t, err)
		_, err = r.MoveAside()
		must.OK(t, errors.Join(err, r.Close()))
		for _, name := range append(files, identityFile) {
			inRaft, _ := filepath.Rel(raftDir, name)
			if !d.has(filepath.Join(old.name, name)) && !d.has(filepath.Join(raftDir, old.name, inRaft)) {
				t.Errorf("after %d moves: %s isn't in %s", moves, name, old.name)
			}
		}
	}
	restore, err := BeginRestore(dir, "a", "cluster")
	must.OK(t, err)
	must.OK(t, restore.Close())
}

// TestSharedVolume checks that root leaves files that the node can use, on a volume as Kubernetes makes it.
func TestSharedVolume(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give files away")
	}
	const user = 65532
	dir := t.TempDir()
	must.OK(t, errors.Join(os.Chown(dir, 0, user), os.Chmod(dir, os.ModeSetgid|0o775)))
	identity := filepath.Join(dir, identityFile)
	write := func() {
		d, err := lockOffline(dir)
		must.OK(t, err)
		must.OK(t, errors.Join(d.write(identityFile, nil), d.Close()))
	}
	write()
	if info, err := os.Stat(identity); err != nil || info.Mode() != 0o660 {
		t.Errorf("on an empty volume: got %v, %v; want mode 660", info, err)
	}
	must.OK(t, os.Chown(identity, user, user))
	write()
	must.OK(t, os.Remove(filepath.Join(dir, lockFile)))
	if got := ownerOf(dir).uid; got != user {
		t.Errorf("on a node's volume, the file belongs to %d", got)
	}
}
