package raftfsm

import (
	"chorale/raftfsm/members"
)

// This file keeps the replicated member list, which says which nodes belong to the cluster and which should vote. It is
// separate from Raft's configuration: the leader watches the list, and changes the configuration to match.

// changeMember changes the list of members. The leader has checked that the cluster will still have a quorum.
// The state machine can't check that, because it doesn't know which nodes are healthy. The member's record keeps the
// entry's index, which tells a newer record from an older one.
func (f *FSM) changeMember(index uint64, c members.Change) error {
	list, err := f.state.members.Apply(index, c)
	if err != nil {
		return err
	}
	f.setMembers(list)
	return nil
}

// membersVersion is the current member list. Its channel is closed when the list is replaced.
type membersVersion struct {
	list     members.List
	replaced chan struct{}
}

// setMembers stores the list twice: in the state, for snapshots, and in f.members, for readers that take no lock.
func (f *FSM) setMembers(l members.List) {
	f.mu.Lock()
	f.state.members = l
	f.mu.Unlock()

	// Swap first, so that a reader that wakes up finds the new list.
	if old := f.members.Swap(&membersVersion{l, make(chan struct{})}); old != nil {
		close(old.replaced)
	}
}

// Members returns the member list, and a channel that is closed when the list changes. Callers must not modify the
// list. Members takes no lock.
func (f *FSM) Members() (members.List, <-chan struct{}) {
	v := f.members.Load()
	return v.list, v.replaced
}
