package wal

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// TestRotateLetsEntriesLeaveTheDisk makes the calls of an erasure, on a log whose file is far from full.
func TestRotateLetsEntriesLeaveTheDisk(t *testing.T) {
	dir := t.TempDir()
	l, err := Open(disk.OS(dir), "raft", Limits{File: 1 << 20, Cache: 1 << 10})
	must.OK(t, err)
	defer l.Close()

	must.OK(t, l.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("erased entry")}))
	last := l.Rotate()
	must.OK(t, l.StoreLog(&raft.Log{Index: 2, Term: 1, Data: []byte("later entry")}))
	must.OK(t, l.DeleteRange(0, last))

	names, err := filepath.Glob(filepath.Join(dir, "raft", "*"))
	must.OK(t, err)
	var onDisk []byte
	for _, name := range names {
		content, err := os.ReadFile(name)
		must.OK(t, err)
		onDisk = append(onDisk, content...)
	}
	for text, want := range map[string]bool{"erased entry": false, "later entry": true} {
		if got := bytes.Contains(onDisk, []byte(text)); got != want {
			t.Errorf("the disk has the %s: %v, want %v", text, got, want)
		}
	}
}
