package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/disk"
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
