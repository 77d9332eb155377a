package raftfsm

import (
	"errors"
	"fmt"
	"strconv"
)

// FeatureLevel is the version of the replicated log: it decides which commands, encodings and files the log may
// contain. The leader raises the cluster's level only when all members support the new level. So nodes can be
// upgraded one at a time, and no node gets an entry that it can't read. The level never decreases.
// raftfsm/DESIGN.md explains how to add a level.
type FeatureLevel uint8

// Level2 follows the level of version 0.1.0. docs/reference/compatibility.md lists what it allows.
const Level2 FeatureLevel = 2

// newestFeatures is the level of this version of the program.
const newestFeatures = Level2

// featureLevel overrides newestFeatures, so that a test can build a "next version":
// -ldflags '-X chorale/raftfsm.featureLevel=3'.
var featureLevel string

// NewestFeatures returns the highest feature level that this build supports. All lower levels are supported, too.
func NewestFeatures() FeatureLevel {
	if featureLevel == "" {
		return newestFeatures
	}

	n, err := strconv.ParseUint(featureLevel, 10, 8)
	if err != nil || n == 0 {
		panic(fmt.Sprintf("raftfsm: built with feature level %q: want a number from 1 to 255", featureLevel))
	}
	return FeatureLevel(n)
}

// FeatureError is returned when a cluster uses a higher feature level than this build supports.
type FeatureError struct{ Cluster, Newest FeatureLevel }

// Error implements error.
func (e *FeatureError) Error() string {
	return fmt.Sprintf("the cluster uses feature level %d, and this version reads levels up to %d: "+
		"install the version that the other nodes run; no data is lost", e.Cluster, e.Newest)
}

// Unwrap returns ErrNewer.
func (e *FeatureError) Unwrap() error { return ErrNewer }

// Check returns a *FeatureError if l > newest. Pass the highest level that the build supports.
func (l FeatureLevel) Check(newest FeatureLevel) error {
	if l > newest {
		return &FeatureError{l, newest}
	}
	return nil
}

// ErrFeaturesRaised is returned if the cluster already has the requested feature level or a higher one.
var ErrFeaturesRaised = errors.New("the cluster already uses that feature level")

// RaiseFeatures is the command that raises the feature level.
type RaiseFeatures struct {
	Level FeatureLevel `json:"level,omitzero"`
}

// raiseFeatures raises the feature level. The leader has checked that all members support the new level. If this
// node doesn't support it after all, the returned error stops the node.
func (f *FSM) raiseFeatures(_ uint64, c RaiseFeatures) error {
	if err := c.Level.Check(f.newest); err != nil {
		return err
	}
	if c.Level <= f.state.features {
		return fmt.Errorf("%w: %d, requested %d", ErrFeaturesRaised, f.state.features, c.Level)
	}

	f.mu.Lock()
	f.state.features = c.Level
	f.mu.Unlock()
	return nil
}
