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

// membersVersion is the current member list. Its channel is closed when the list is replaced.
type membersVersion struct {
	list     members.List
	replaced chan struct{}
}

func (f *FSM) setMembers(l members.List) {
	f.mu.Lock()
	f.state.members = l
	f.mu.Unlock()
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

// StartNewCluster makes this node the only member of a new cluster with the same data. The argument "configured" lists
// the IDs of the nodes in Raft's configuration. The change isn't in the log, so the caller must take a snapshot before
// the next entry is applied. If the node can't be a member, StartNewCluster returns an error and changes nothing.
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
	g := f.state.genesis
	g.Cluster = cluster
	f.setGenesis(g)
	f.setMembers(list)
	return nil
}
