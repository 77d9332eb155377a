package raftfsm

import (
	"fmt"
	"io"

	"chorale/internal/topic"
	"chorale/segments"
)

// Saved is a decoded snapshot. It is for code that reads snapshots without running a node, such as package backup.
// Its View has the small parts of the state, such as the last seq, and its Manifest lists the files that belong to it.
// The other fields keep the rest, from which a restore makes a new cluster (ForNewCluster).
type Saved struct {
	View
	Manifest segments.Manifest
	decoded  *restored    // all that the decoder has read
	names    *topic.Table // the snapshot's topics
}

// ReadSaved reads and checks a snapshot. The error wraps ErrCorrupt or ErrNewer, or comes from r.
// It uses a node's own decoder, which yields the topics as changes to a table. So it applies them to an empty one.
func ReadSaved(r io.Reader) (*Saved, error) {
	names := topic.NewTable()
	s, err := (&FSM{topics: names, newest: NewestFeatures()}).readSnapshot(r)
	if err != nil {
		return nil, err
	}
	if err := s.topics.apply(names, 0); err != nil { // 0 is the last seq of the empty table
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}

	f := FSM{state: s.state, topics: names} // only to compute the View
	return &Saved{f.View(), s.manifest, s, names}, nil
}

// Epochs returns the epochs of the stream.
func (s *Saved) Epochs() Epochs { return s.decoded.state.epochs }

// Erased returns the number of the newest batch of erasures whose messages are in none of the manifest's files.
// A backup notes it in its pin, so that those erasures needn't wait for the pin. It is 0 if there is no such batch.
func (s *Saved) Erased() uint64 { return s.decoded.state.erasures.Rewritten().Number }

// HasTokens reports whether the cluster has at least one token.
func (s *Saved) HasTokens() bool { return s.decoded.state.access.HasTokens() }
