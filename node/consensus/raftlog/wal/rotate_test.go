package wal

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/disk"

	"github.com/hashicorp/raft"
)

// TestRotateLetsEntriesLeaveTheDisk makes the calls of an erasure, on a log whose file is far from full.
func TestRotateLetsEntriesLeaveTheDisk(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	l, err := Open(disk.OS(dir), "raft", Limits{File: 1 << 20, Cache: 1 << 10})
	check(err)
	defer l.Close()

	check(l.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("erased entry")}))
	last := l.Rotate()
	check(l.StoreLog(&raft.Log{Index: 2, Term: 1, Data: []byte("later entry")}))
	check(l.DeleteRange(0, last))

	names, err := filepath.Glob(filepath.Join(dir, "raft", "*"))
	check(err)
	var onDisk []byte
	for _, name := range names {
		content, err := os.ReadFile(name)
		check(err)
		onDisk = append(onDisk, content...)
	}
	for text, want := range map[string]bool{"erased entry": false, "later entry": true} {
		if got := bytes.Contains(onDisk, []byte(text)); got != want {
			t.Errorf("the disk has the %s: %v, want %v", text, got, want)
		}
	}
}
