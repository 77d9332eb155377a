package raftfsm

import (
	"chorale/raftfsm/members"
)

// changeMember changes the list of members. The leader has checked that the cluster will still have a quorum.
func (f *FSM) changeMember(index uint64, c members.Change) error {
	list, err := f.state.members.Apply(index, c)
	if err != nil {
		return err
	}
	f.setMembers(list)
	return nil
}

func (f *FSM) setMembers(l members.List) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.state.members = l
	close(f.membersChanged)
	f.membersChanged = make(chan struct{})
}

// Members returns the member list, and a channel that is closed when the list changes. Callers must not modify the list.
func (f *FSM) Members() (members.List, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.members, f.membersChanged
}

// StartNewCluster makes this node the only member of a new cluster with the same data. The argument "configured" lists the IDs
// of the nodes in Raft's configuration. The change isn't in the log, so the caller must take a snapshot before the next entry
// is applied. If the node can't be a member, StartNewCluster returns an error and changes nothing.
func (f *FSM) StartNewCluster(cluster ClusterID, id string, directory members.Incarnation, configured []string) error {
	switch {
	case f.halted != nil:
		return f.halted
	case f.state.genesis == (Genesis{}):
		return ErrNoGenesis
	}
	list, err := f.state.members.Alone(f.state.index, id, directory, configured)
	if err != nil {
		return err
	}
	f.mu.Lock()
	f.state.genesis.Cluster = cluster
	f.mu.Unlock()
	f.setMembers(list)
	return nil
}
