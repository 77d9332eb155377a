// Package compactor merges small files into sorted runs: sets of files (stores) that cover the same seqs but different
// topics. Plan decides what to merge next, NewJob divides the topics among stores, and Build writes them.
package compactor

import (
	"fmt"

	"chorale/segments"
)

// Settings of compaction. They may change at any time, since they only affect the next job.
type Settings struct {
	// FanOut is how many segments, or runs of a similar size, make a merge due; at least 2.
	FanOut int
	// A range gets one store per StoreBytes of data, but no more than MaxStores.
	StoreBytes int64
	MaxStores  int
	// MaxBacklog is how many segments may wait to be merged before the leader refuses new messages.
	MaxBacklog int
	// RangeBytes limits the size of the inputs of a merge.
	RangeBytes int64
	// GatherBytes is segments.Job.GatherBytes.
	GatherBytes int64
}

// DefaultSettings returns the settings of a new node. Eight segments of 16 MiB fill half of the tip, so they are
// normally merged before a reader needs them.
func DefaultSettings() Settings {
	return Settings{
		FanOut: 8, StoreBytes: 32 << 20, MaxStores: 32, MaxBacklog: 1024, RangeBytes: 16 << 30,
		GatherBytes: segments.MaxGatherBytes,
	}
}

// Validate returns an error if a setting is out of range.
func (s Settings) Validate() error {
	switch {
	case s.FanOut < 2:
		return fmt.Errorf("fan-out of %d: at least 2 is needed", s.FanOut)
	case s.RangeBytes <= 0 || s.StoreBytes <= 0:
		return fmt.Errorf("ranges of %d bytes, stores of %d bytes: at least 1 of each is needed", s.RangeBytes, s.StoreBytes)
	case s.MaxBacklog < s.FanOut:
		return fmt.Errorf("backlog of %d ranges: a job needs %d", s.MaxBacklog, s.FanOut)
	case s.MaxStores <= 0 || s.MaxStores > segments.MaxStores-2*MaxApart:
		return fmt.Errorf("%d stores per range: must be 1 to %d", s.MaxStores, segments.MaxStores-2*MaxApart)
	}
	return nil
}

// stores returns the number of stores for a range of the given size.
func (s Settings) stores(bytes int64) int {
	return int(max(min((bytes+s.StoreBytes/2)/s.StoreBytes, int64(s.MaxStores)), 1))
}
