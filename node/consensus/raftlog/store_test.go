package raftlog

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

func entry(index uint64) *raft.Log {
	return &raft.Log{
		Index: index, Term: 3, Type: raft.LogCommand, Data: fmt.Appendf(nil, "data %d", index),
		AppendedAt: time.Unix(1700000000, 123),
	}
}

// TestDamagedOnTheWay stores entries with a wrong checksum, as a follower does. They are refused, and the store goes on
// when the leader sends them again.
func TestDamagedOnTheWay(t *testing.T) {
	s, err := Wrap(newLog(), "log")
	must.OK(t, err)

	for name, damage := range map[string]func(*raft.Log){
		"data":     func(l *raft.Log) { l.Data = []byte("DATA 1") },
		"term":     func(l *raft.Log) { l.Term++ },
		"index":    func(l *raft.Log) { l.Index++ },
		"type":     func(l *raft.Log) { l.Type = raft.LogNoop },
		"magic":    func(l *raft.Log) { l.Extensions[0] ^= 1 },
		"checksum": func(l *raft.Log) { l.Extensions[7] ^= 1 },
		"length":   func(l *raft.Log) { l.Extensions = l.Extensions[:7] },
	} {
		l := entry(1)
		raftfsm.Seal(l)
		damage(l)
		if err := s.StoreLog(l); !errors.Is(err, raftfsm.ErrCorrupt) || errors.Is(err, errFailed) {
			t.Errorf("%s: %v", name, err)
		}
	}

	// Nothing was stored, and the intact entry is accepted.
	if last, err := s.LastIndex(); last != 0 || err != nil {
		t.Errorf("last index %d, %v; want 0", last, err)
	}
	l := entry(1)
	raftfsm.Seal(l)
	if err := s.StoreLog(l); err != nil {
		t.Error(err)
	}
}
