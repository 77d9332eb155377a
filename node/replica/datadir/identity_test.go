package datadir

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"chorale/membership"
)

// TestDeletedIdentity checks that a running node writes its identity again, unless its Raft log is lost, too.
func TestDeletedIdentity(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(dir, "a")
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	keep := func(*membership.Identity) {}
	if err := errors.Join(os.Remove(filepath.Join(dir, identityFile)), d.Change(keep)); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadIdentity(dir); err == nil {
		t.Error("an emptied directory has an identity again")
	}
	if err := errors.Join(d.Files.MkdirAll(snapshotsDir), d.Change(keep)); err != nil {
		t.Fatal(err)
	}
	if id, err := ReadIdentity(dir); err != nil || id.Incarnation != d.Identity().Incarnation {
		t.Errorf("got %+v, %v, want %+v", id, err, d.Identity())
	}
}

// TestDamagedIdentity flips each bit of the file, and cuts it off at each byte.
func TestDamagedIdentity(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(dir, "a")
	if err != nil {
		t.Fatal(err)
	}
	err = d.Change(func(id *membership.Identity) { id.Registered, id.RecoveringQuorum, id.Cluster[0] = 17, true, 1 })
	file := filepath.Join(dir, identityFile)
	intact, unread := os.ReadFile(file)
	if _, refused := ReadIdentity(dir); errors.Join(err, unread, refused, d.Close()) != nil {
		t.Fatal(err, unread, refused)
	}
	check := func(damaged []byte) {
		if err := os.WriteFile(file, damaged, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadIdentity(dir); err == nil {
			t.Fatalf("this identity was accepted: %s", damaged)
		}
	}
	for i := range intact {
		for bit := range 8 {
			damaged := bytes.Clone(intact)
			damaged[i] ^= 1 << bit
			check(damaged)
		}
		check(intact[:i])
	}
}
