package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"chorale/node/replica"
)

// TestOpenFreesSpace checks that unfinished data files are deleted before the node has to write anything.
func TestOpenFreesSpace(t *testing.T) {
	path := t.TempDir()
	unfinished := filepath.Join(path, replica.Dir, "00000000000000000001-00000000000000000009.seg.tmp")
	d, err := Open(path, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.Files.MkdirAll(replica.Dir), os.WriteFile(unfinished, nil, 0o600), d.Close()); err != nil {
		t.Fatal(err)
	}
	if d, err = Open(path, "n1"); err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if _, err := os.Stat(unfinished); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s is still there: %v", unfinished, err)
	}
}
