package compactor

import (
	"fmt"
	"math"

	"chorale/segments"
)

// Range is a set of files that cover the same seqs: either one segment, or the stores of a sorted run.
type Range struct {
	// Level is how many times the messages were merged; 0 for a segment.
	Level    int
	Messages uint64
	Bytes    int64 // of its files
	Span     int64 // ns from its first message to its last
	// Falls is true if time jumps backwards between the previous range and this range, because a clock was set back. The two
	// ranges are never merged, since times must ascend within a file.
	Falls bool
	// Missing is true if the leader lacks one of the files. That file may be lost forever, so no job uses the range.
	Missing bool
	Files   []segments.Hash
}

// maxMessages is the maximum number of messages in a file.
const maxMessages = math.MaxUint32

// large reports whether a range is too large to be worth merging. A merge would write all its bytes again, and readers would
// gain little. Choose doesn't merge large ranges unless there are too many ranges in total.
func (s Settings) large(r Range) bool { return r.Bytes >= s.LargeBytes || s.full(r) }

// full reports whether merging FanOut ranges like r would exceed maxMessages, RangeBytes or RangeSpan.
func (s Settings) full(r Range) bool {
	fanOut := int64(s.FanOut)
	return r.Messages > maxMessages/uint64(fanOut) || s.RangeBytes > 0 && r.Bytes > s.RangeBytes/fanOut || s.RangeSpan > 0 && r.Span > s.RangeSpan/fanOut
}

// Settings of Choose and Rewrite. They may change at any time, since they only affect the next job.
type Settings struct {
	// FanOut is how many neighbouring ranges of a level are merged into one range of the next level; at least 2.
	FanOut int
	// A range of LargeBytes or more is not merged unless there are more than MaxFiles/2 ranges.
	LargeBytes int64
	// A range gets one store per StoreBytes of data, but no more than MaxStores.
	StoreBytes int64
	MaxStores  int
	// MaxFiles limits the total number of files. A job may create up to (MaxFiles - other files)/FanOut stores, where the
	// other files are those that aren't its inputs. It may always create one store.
	MaxFiles int
	// MaxBacklog is how many ranges may wait to be merged before the leader refuses new messages.
	MaxBacklog int
	// RangeBytes and RangeSpan are approximate limits for the size and the time span of a range. 0 means no limit.
	RangeBytes, RangeSpan int64
}

// If retention is limited, the retained messages should be spread over at least keptRanges ranges.
const keptRanges = 8

// Within adapts the settings to a retention limit on size (in bytes) or age (in ns). 0 means no limit. Retention can't
// delete a part of a range, so a range must be small compared with the limit.
func (s Settings) Within(bytes, age int64) Settings {
	if bytes > 0 {
		s.RangeBytes = max(bytes/keptRanges, 1)
	}
	if age > 0 {
		s.RangeSpan = max(age/keptRanges, 1)
	}
	return s
}

// DefaultSettings returns the settings of a new node.
func DefaultSettings() Settings {
	return Settings{FanOut: 8, LargeBytes: 8 << 20, StoreBytes: 4 << 20, MaxStores: 128, MaxFiles: 16 << 10, MaxBacklog: 1024}
}

// Validate returns an error if a setting is out of range.
func (s Settings) Validate() error {
	switch {
	case s.FanOut < 2:
		return fmt.Errorf("fan-out of %d: at least 2 is needed", s.FanOut)
	case s.LargeBytes <= 0 || s.StoreBytes <= 0 || s.MaxFiles <= 0:
		return fmt.Errorf("large ranges of %d bytes, stores of %d bytes, %d files: at least 1 of each is needed", s.LargeBytes, s.StoreBytes, s.MaxFiles)
	case s.MaxBacklog < s.FanOut:
		return fmt.Errorf("backlog of %d ranges: a job needs %d", s.MaxBacklog, s.FanOut)
	case s.MaxStores <= 0 || s.MaxStores > segments.MaxStores:
		return fmt.Errorf("%d stores per range: must be 1 to %d", s.MaxStores, segments.MaxStores)
	}
	return nil
}

// Choose returns the next compaction job for the ranges of a manifest, or false if no job is due.
//
// It finds the longest sequence of neighbouring ranges that have the same level. In a tie, the newest sequence wins. The job
// merges the oldest FanOut ranges of that sequence.
func Choose(ranges []Range, s Settings) (segments.Job, bool) {
	done := s.large
	if len(ranges) > s.MaxFiles/2 {
		done = s.full
	}
	var due []Range
	for _, run := range runs(ranges, done) {
		if len(run) >= max(len(due), s.FanOut) {
			due = run
		}
	}
	if due == nil {
		return segments.Job{}, false
	}
	var bytes int64
	for _, r := range due[:s.FanOut] {
		bytes += r.Bytes
	}
	return s.job(ranges, due[:s.FanOut], bytes), true
}

// Backlog returns how many ranges wait to be merged.
func Backlog(ranges []Range, s Settings) (n int) {
	for _, run := range runs(ranges, s.large) {
		if len(run) >= s.FanOut {
			n += len(run)
		}
	}
	return n
}

// Settled reports for each range whether compaction has finished with it. That is true of a large range. It is also true of
// a small range that comes before a large one and has too few neighbours to be merged.
func Settled(ranges []Range, s Settings) []bool {
	due := map[*Range]bool{}
	for _, run := range runs(ranges, s.large) {
		for i := range run {
			due[&run[i]] = len(run) >= s.FanOut
		}
	}
	settled, old := make([]bool, len(ranges)), false
	for i := len(ranges) - 1; i >= 0; i-- {
		old = old || s.large(ranges[i])
		settled[i] = old && !due[&ranges[i]]
	}
	return settled
}

// runs returns the sequences of ranges that can be merged. The ranges of a sequence are neighbours and have the same level.
// It skips a range r if done(r) is true.
func runs(ranges []Range, done func(Range) bool) (out [][]Range) {
	start := 0
	for i, r := range ranges {
		if done(r) || r.Missing {
			start = i + 1
			continue
		}
		if i == start || ranges[i-1].Level != r.Level || r.Falls {
			start = i
			out = append(out, nil)
		}
		out[len(out)-1] = ranges[start : i+1]
	}
	return out
}

// Outputs returns the range of seqs that a job with these inputs covers. If the first or last input isn't in the manifest,
// the corresponding result is 0.
func Outputs(m segments.Manifest, inputs []segments.Hash) (first, last uint64) {
	if len(inputs) == 0 {
		return 0, 0
	}
	for _, f := range m.Files {
		if f.Hash == inputs[0] {
			first = f.First
		}
		if f.Hash == inputs[len(inputs)-1] {
			last = f.Last
		}
	}
	return first, last
}

// Rewrite returns a job that rewrites only ranges[i], to free the space of deleted messages. The argument "left" is an
// estimate of how many bytes will remain. Rewrite returns false if a file of the range is missing. It also returns false
// for a small range, because rewriting that would free little space.
//
// Callers should wait until half of a range's messages are deleted. All rewrites together then write each message only once
// more, on average.
func Rewrite(ranges []Range, i int, left int64, s Settings) (segments.Job, bool) {
	if !s.large(ranges[i]) || ranges[i].Missing {
		return segments.Job{}, false
	}
	return s.job(ranges, ranges[i:i+1], left), true
}

// job returns a compaction job, given all ranges of the manifest, the ranges to merge, and the expected output size.
func (s Settings) job(all, due []Range, bytes int64) segments.Job {
	j := segments.Job{}
	for _, r := range due {
		j.Inputs = append(j.Inputs, r.Files...)
	}
	left := s.MaxFiles + len(j.Inputs)
	for _, r := range all {
		left -= len(r.Files)
	}
	j.Stores = uint32(max(min(bytes/s.StoreBytes, int64(s.MaxStores), int64(left/s.FanOut)), 1))
	return j
}
