package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"chorale/node/replica"
)

// TestOpenFreesSpace checks that unfinished data files are gone before the node has to write anything.
func TestOpenFreesSpace(t *testing.T) {
	path := t.TempDir()
	unfinished := filepath.Join(replica.Dir, "00000000000000000001-00000000000000000009.seg.tmp")
	for _, first := range []bool{true, false} {
		d, err := Open(path, "n1")
		if err == nil && first {
			if err = d.Files.MkdirAll(replica.Dir); err == nil {
				err = os.WriteFile(filepath.Join(path, unfinished), nil, 0o600)
			}
		}
		if err != nil || d.Close() != nil {
			t.Fatal(err)
		}
	}
	if _, err := os.Stat(filepath.Join(path, unfinished)); !os.IsNotExist(err) {
		t.Errorf("%s is still there: %v", unfinished, err)
	}
}
