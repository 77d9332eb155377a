package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// TestDeletedIdentity checks that a running node writes its identity again, unless its Raft log is lost, too.
func TestDeletedIdentity(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(dir, "a")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if err := errors.Join(os.Remove(filepath.Join(dir, identityFile)), d.Change(func(*Identity) {})); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadIdentity(dir); err == nil {
		t.Error("an emptied directory has an identity again")
	}
	if err := errors.Join(d.Files.MkdirAll(snapshotsDir), d.Change(func(*Identity) {})); err != nil {
		t.Fatal(err)
	}
	if id, err := ReadIdentity(dir); err != nil || id.Incarnation != d.Identity().Incarnation {
		t.Errorf("got %+v, %v, want %+v", id, err, d.Identity())
	}
}
