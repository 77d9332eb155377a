package raftfsm

import (
	"bytes"
	"runtime"
	"testing"
	"weak"
)

// TestRestoreFreesSnapshot: the state machine keeps no pointer into the snapshot that it has installed.
func TestRestoreFreesSnapshot(t *testing.T) {
	f := newFixture(t, 0)
	s, err := f.fsm.readSnapshot(bytes.NewReader(newFixture(t, 500).snapshot()))
	if err != nil {
		t.Fatal(err)
	}
	if err := f.fsm.install(s); err != nil {
		t.Fatal(err)
	}
	snapshot := weak.Make(s)
	runtime.GC()
	runtime.GC()
	if snapshot.Value() != nil {
		t.Error("the snapshot is still in memory")
	}
	runtime.KeepAlive(f)
}
