package raftlog

import (
	"errors"
	"io/fs"
	"syscall"
	"testing"

	"chorale/internal/must"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// TestConfigurationNotStored fails a write to a log whose entry 3 is a configuration. The store must fail if Raft has
// changed its configuration for that write, and must go on otherwise.
func TestConfigurationNotStored(t *testing.T) {
	own := func(index uint64, kind raft.LogType) *raft.Log { return &raft.Log{Index: index, Term: 2, Type: kind} }
	received := func(index uint64, kind raft.LogType) *raft.Log {
		l := own(index, kind)
		raftfsm.Seal(l)
		return l
	}
	damaged := received(2, raft.LogCommand)
	damaged.Data = []byte("x")

	for name, c := range map[string]struct {
		entry   *raft.Log
		restart bool
	}{
		"a leader's configuration":            {own(5, raft.LogConfiguration), true},
		"a leader's command":                  {own(5, raft.LogCommand), false},
		"a follower's configuration":          {received(5, raft.LogConfiguration), false},
		"it replaces the configuration":       {received(3, raft.LogCommand), true},
		"it replaces a later entry":           {received(4, raft.LogCommand), false},
		"it is damaged, and would replace it": {damaged, true},
	} {
		inner := newFaulty()
		s := wrap(t, inner)
		log := []*raft.Log{
			{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 1, Type: raft.LogConfiguration}, {Index: 4, Term: 1},
		}
		must.OK(t, s.StoreLogs(log))

		inner.write = &fs.PathError{Op: "write", Err: syscall.ENOSPC}
		if err := s.StoreLog(c.entry); err == nil || errors.Is(s.Err(), ErrStartAgain) != c.restart {
			t.Errorf("%s: got %v and the failure %v; want a restart: %v", name, err, s.Err(), c.restart)
		}
	}
}
