package raftfsm

import (
	"testing"

	"github.com/hashicorp/raft"
)

// TestDamagedEntry checks that a node that stops at an entry with a wrong checksum blames its own copy.
func TestDamagedEntry(t *testing.T) {
	f := newFixture(t, 1<<20)
	before := f.fsm.View()
	l := &raft.Log{Index: 2, Term: 2, Data: Encode(CancelJob{Index: 1})}
	Seal(l)
	l.Data[len(l.Data)-1]++
	f.wantStopped(l.Data, f.fsm.Apply(l).(Result).Err, before, "only this node's copy is damaged")
}
