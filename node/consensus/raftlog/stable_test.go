package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestStableDamage damages each block of the stable store. It must return the right term or an error.
func TestStableDamage(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, stableFile)
	s, err := openStable(path)
	if err != nil {
		t.Fatal(err)
	}
	for term := range uint64(20) {
		if err := s.SetUint64(termKey, 1000+term); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.db.Close(); err != nil {
		t.Fatal(err)
	}
	intact, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for at := 0; at < len(intact); at += 64 {
		damaged := bytes.Clone(intact)
		damaged[at] ^= 1
		if bytes.Count(intact[at:at+64], []byte{0}) == 64 {
			continue // unused
		}
		path := filepath.Join(dir, fmt.Sprint(at)) // after a panic, bbolt keeps the lock of the file
		if err := os.WriteFile(path, damaged, 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := openStable(path)
		if err != nil {
			found++
			continue
		}
		term, err := s.GetUint64(termKey)
		switch {
		case errors.Is(err, raftfsm.ErrCorrupt):
			found++
		case err != nil && !notFound(err), err == nil && term != 1019:
			t.Errorf("damage at byte %d: the term is %d, %v", at, term, err)
		}
		_ = recoverPanic(s.db.Close)
	}
	if found == 0 {
		t.Error("no damage was found")
	}
}

// TestMissingFiles starts a node that has lost a part of its Raft directory.
func TestMissingFiles(t *testing.T) {
	for _, lost := range []string{"*.wal", stableFile} {
		dir := t.TempDir()
		s, _, err := OpenDir(dir, 1, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.SetUint64(termKey, 1), s.StoreLog(&raft.Log{Index: 1, Term: 1}), s.Close()); err != nil {
			t.Fatal(err)
		}
		names, err := filepath.Glob(filepath.Join(dir, lost))
		if err != nil || len(names) != 1 {
			t.Fatalf("%s: %v, %v", lost, names, err)
		}
		if err := os.Remove(names[0]); err != nil {
			t.Fatal(err)
		}
		if _, _, err := OpenDir(dir, 1, hclog.NewNullLogger()); !errors.Is(err, errDiscontinuous) {
			t.Errorf("without %s: %v, want %v", lost, err, errDiscontinuous)
		}
	}
}

func TestFileSizeFitsDisk(t *testing.T) {
	for total, want := range map[int64]int64{0: 64 << 20, 64 << 20: 2 << 20, 1 << 40: 64 << 20} {
		if got := limitsFor(total).File; got != want {
			t.Errorf("disk of %d bytes: files of %d, want %d", total, got, want)
		}
	}
}
