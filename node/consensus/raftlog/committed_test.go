package raftlog

import (
	"errors"
	"testing"

	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// TestForked replaces entries. That is refused if they were committed, also after a restart. The same entries can be
// stored again.
func TestForked(t *testing.T) {
	inner := nopCloser{newLog()}
	s := wrap(t, inner)
	store := func(s *Store, committed uint64, logs ...*raft.Log) error {
		s.Committed(committed)
		return s.StoreLogs(logs)
	}

	// Store four entries, of which three are committed.
	for i := uint64(1); i <= 4; i++ {
		must.OK(t, store(s, i-1, &raft.Log{Index: i, Term: 1}))
	}

	if err := store(s, 3, &raft.Log{Index: 4, Term: 2}, &raft.Log{Index: 5, Term: 2}); err != nil {
		t.Errorf("replace entry 4, which was not committed: %v", err)
	}
	if err := store(s, 3, &raft.Log{Index: 3, Term: 1}, &raft.Log{Index: 4, Term: 2}); err != nil {
		t.Errorf("store the same entries again: %v", err)
	}

	// The store knows what was committed, also after a restart.
	restarted := wrap(t, inner) // without Close, as after a crash
	var l raft.Log
	if err := restarted.GetLog(4, &l); err != nil || len(l.Extensions) != 8 {
		t.Fatalf("%+v, %v", l, err)
	}
	for name, s := range map[string]*Store{"running": s, "restarted": restarted} {
		if err := store(s, 3, &raft.Log{Index: 3, Term: 3}); !errors.Is(err, ErrForked) || !errors.Is(s.Err(), errFailed) {
			t.Errorf("%s: replace a committed entry: %v", name, err)
		}
	}

	// Deleting the entries first doesn't get around the check.
	deletes := wrap(t, inner)
	must.OK(t, deletes.DeleteRange(3, 4))
	if err := deletes.StoreLog(&raft.Log{Index: 3, Term: 3}); !errors.Is(err, ErrForked) {
		t.Errorf("replace committed entries after their deletion: %v", err)
	}
	if err := inner.GetLog(3, &l); err != nil || l.Term != 1 {
		t.Errorf("entry 3 is %+v, %v", l, err)
	}
}
