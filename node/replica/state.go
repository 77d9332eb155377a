package replica

import (
	"io"
	"sync/atomic"
	"time"

	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// stateMachine is the raftfsm.FSM, and tells the rest of the replica what was applied.
type stateMachine struct {
	*raftfsm.FSM
	restored    func()
	lastPublish atomic.Pointer[time.Time]
}

// Apply implements raft.FSM.
func (m *stateMachine) Apply(l *raft.Log) any {
	before := m.End()
	result := m.FSM.Apply(l)
	if m.End() > before {
		m.lastPublish.Store(new(time.Now()))
	}
	return result
}

// Restore implements raft.FSM.
func (m *stateMachine) Restore(r io.ReadCloser) error {
	err := m.FSM.Restore(r)
	if err == nil {
		m.restored()
	}
	return err
}
