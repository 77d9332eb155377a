package disk

import (
	"os"
	"path/filepath"
	"testing"
)

// TestUndeleteWithoutSpace checks that a file that doesn't fit is a shortage. After any other error, a node would
// stop and lose the file.
func TestUndeleteWithoutSpace(t *testing.T) {
	dir := t.TempDir()
	space, err := SpaceOf(dir)
	if err != nil {
		t.Fatal(err)
	}
	f, err := OS(dir).Create("sparse")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	name := filepath.Join(dir, "sparse")
	if err := os.Truncate(name, space.Total); err != nil {
		t.Skipf("the file system has no sparse file of its own size: %v", err)
	}
	if err := os.Remove(name); err != nil {
		t.Fatal(err)
	}
	if done, err := Undelete(f); done || !IsShortage(err) {
		t.Errorf("got %v, error %v; want a shortage", done, err)
	}
}
