package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// TestRestoreKilledAtOnce checks that a restore can run again if it was killed while it wrote its first file.
func TestRestoreKilledAtOnce(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, restoreFile+disk.TempSuffix), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if begun, err := checkTarget(dir, unfinished{}); begun || err != nil {
		t.Errorf("got %v, error %v; want false, nil", begun, err)
	}
}

// Raft's files are the only copy of a node's vote and newest entries, unless a snapshot replaces them.
func TestRemoveRaftChecksItsPreconditions(t *testing.T) {
	d := &Dir{path: t.TempDir()}
	const snapshot = "2-10-1700000000000"
	must.OK(t, os.MkdirAll(d.full(filepath.Join(snapshotsDir, snapshot)), 0o700))
	must.OK(t, os.WriteFile(d.full(identityFile), nil, 0o600))

	for _, except := range []string{"", "2-11-1700000000000"} {
		if err := d.removeRaft(except); err == nil || !d.has(filepath.Join(snapshotsDir, snapshot)) {
			t.Errorf("except %q: removeRaft has deleted the snapshot, or returned no error: %v", except, err)
		}
	}
}
