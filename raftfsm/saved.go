package raftfsm

import (
	"io"

	"chorale/segments"
	"chorale/topic"

	"github.com/hashicorp/raft"
)

// Saved is a decoded snapshot. It is for code that reads snapshots without running a node, such as package backup.
type Saved struct {
	View
	Topics   uint32
	Manifest segments.Manifest
	state    *restored
}

// ReadSaved reads and checks a snapshot. The error wraps ErrCorrupt or ErrNewer, or comes from r.
func ReadSaved(r io.Reader) (*Saved, error) {
	s, err := (&FSM{topics: topic.NewTable(), newest: NewestFeatures()}).readSnapshot(r)
	if err != nil {
		return nil, err
	}
	f := FSM{state: s.state}
	return &Saved{f.View(), s.state.stats.Len(), s.manifest, s}, nil
}

// ForNewCluster returns a snapshot with the same data for a new cluster, which has no members yet.
func (s *Saved) ForNewCluster(cluster ClusterID) raft.FSMSnapshot {
	names, start := topic.NewTable(), 0
	for _, end := range s.state.ends {
		names.Intern(s.state.names[start:end])
		start = end
	}
	state := s.state.state
	state.genesis.Cluster, state.members = cluster, nil
	return &snapshot{
		state: state, names: names, oldest: state.producers.oldest, producers: len(state.producers.index),
		manifest: s.Manifest, memtables: s.state.memtables,
	}
}
