package raftlog

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/must"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// TestStableDamage damages each block of the stable store. It must return the right term or an error.
func TestStableDamage(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, stableFile)
	s, err := openStable(path)
	must.OK(t, err)

	// Write a file whose last term is 1019.
	for term := range uint64(20) {
		must.OK(t, s.SetUint64(termKey, 1000+term))
	}
	must.OK(t, s.db.Close())
	intact, err := os.ReadFile(path)
	must.OK(t, err)

	found := 0
	for at := 0; at < len(intact); at += 64 {
		damaged := bytes.Clone(intact)
		damaged[at] ^= 1
		if bytes.Count(intact[at:at+64], []byte{0}) == 64 {
			continue // unused
		}
		path := filepath.Join(dir, fmt.Sprint(at)) // after a panic, bbolt keeps the lock of the file
		must.OK(t, os.WriteFile(path, damaged, 0o600))

		// Opening or reading may fail, but an older or a wrong term must never appear.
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
		must.OK(t, err)
		must.OK(t, errors.Join(s.SetUint64(termKey, 1), s.StoreLog(&raft.Log{Index: 1, Term: 1}), s.Close()))
		names, err := filepath.Glob(filepath.Join(dir, lost))
		if err != nil || len(names) != 1 {
			t.Fatalf("%s: %v, %v", lost, names, err)
		}
		must.OK(t, os.Remove(names[0]))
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
