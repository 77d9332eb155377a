package raftfsm

import (
	"fmt"
	"io"

	"chorale/internal/topic"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// Saved is a decoded snapshot. It is for code that reads snapshots without running a node, such as package backup.
type Saved struct {
	View
	Manifest segments.Manifest
	state    *restored
	names    *topic.Table
}

// ReadSaved reads and checks a snapshot. The error wraps ErrCorrupt or ErrNewer, or comes from r.
func ReadSaved(r io.Reader) (*Saved, error) {
	names := topic.NewTable()
	s, err := (&FSM{topics: names, newest: NewestFeatures()}).readSnapshot(r)
	if err != nil {
		return nil, err
	}
	if err := s.topics.apply(names, 0); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	f := FSM{state: s.state}
	return &Saved{f.View(), s.manifest, s, names}, nil
}

// ForNewCluster returns a snapshot with the same data for a new cluster, which has no members and no epochs yet.
func (s *Saved) ForNewCluster(cluster ClusterID) raft.FSMSnapshot {
	state := s.state.state
	state.genesis.Cluster = cluster
	state.members = nil
	state.epochs = nil
	return &snapshot{
		state: state, names: s.names.View(), oldest: state.producers.active.oldest, producers: len(state.producers.index),
		manifest: s.Manifest, memtables: s.state.memtables,
	}
}
