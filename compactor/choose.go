// Package compactor merges small files into sorted runs: sets of files (stores) that cover the same seqs but different
// topics. Choose decides what to merge, Plan divides the topics among stores, and Build writes them.
package compactor

import (
	"fmt"
	"math"

	"chorale/segments"
	"chorale/segments/format"
)

// Range is a set of files that cover the same seqs: either one segment, or the stores of a sorted run.
type Range struct {
	// Tier is 0 for a segment, and one more than that of its inputs for the result of a merge.
	Tier                int
	Messages            uint64
	Bytes               int64 // of its files
	FirstTime, LastTime int64 // of its messages, in ns

	// Missing is true if the leader, or too many voters, lack one of the files. That file may be lost forever, so no job
	// uses the range.
	Missing bool
	// BeingCopied is true if a node has yet to copy one of the files. The range may be rewritten, but not merged.
	BeingCopied bool
	// Uploaded is true if the object store has one of the files. A merge would undo that upload.
	Uploaded bool
	// Jump is true if the range only stands for skipped seqs.
	Jump  bool
	Files []segments.FileMeta
}

// waits reports whether the range must not be merged until some node has its files.
func (r Range) waits() bool { return r.Missing || r.BeingCopied }

// Settings of Choose and Rewrite. They may change at any time, since they only affect the next job.
type Settings struct {
	// FanOut is how many neighbouring ranges of a tier are merged into one range of the next tier; at least 2.
	FanOut int
	// A range gets one store per StoreBytes of data, but no more than MaxStores.
	StoreBytes int64
	MaxStores  int
	// MaxBacklog is how many ranges may wait to be merged before the leader refuses new messages.
	MaxBacklog int
	// RangeBytes limits the size of the inputs of a merge, and RangeSpan the time that they cover, in ns. A RangeSpan of
	// 0 means no limit.
	RangeBytes, RangeSpan int64
	// GroupBytes is segments.Job.GroupBytes.
	GroupBytes int64
}

// DefaultSettings returns the settings of a new node. Eight segments of 16 MiB make one row group, and fill half of the
// tip. So they are normally merged before a reader needs them.
func DefaultSettings() Settings {
	return Settings{
		FanOut: 8, StoreBytes: 32 << 20, MaxStores: 32, MaxBacklog: 1024, RangeBytes: 16 << 30,
		GroupBytes: segments.MaxGroupBytes,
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

// Within lowers the limits of a range to a share of a size (in bytes) and of an age (in ns): at least that many ranges
// then fit into each. A size or an age of 0 means no limit.
func (s Settings) Within(bytes, age, share int64) Settings {
	if bytes > 0 {
		s.RangeBytes = min(s.RangeBytes, max(bytes/share, 1))
	}
	if span := max(age/share, 1); age > 0 && (s.RangeSpan == 0 || span < s.RangeSpan) {
		s.RangeSpan = span
	}
	return s
}

// fits reports whether a range of this size is within 1/share of the limits.
func (s Settings) fits(r Range, share int64) bool {
	return r.Messages <= format.MaxMessages/uint64(share) && r.Bytes <= s.RangeBytes/share &&
		(s.RangeSpan == 0 || r.LastTime-r.FirstTime <= s.RangeSpan/share)
}

// leastGrowth is how many times larger a merge must be able to make a range. Less isn't worth writing all its bytes
// again.
const leastGrowth = 4

// Top reports whether a range is in the top tier, which is never merged again.
func (s Settings) Top(r Range) bool {
	return r.Uploaded || r.Jump || !s.fits(r, int64(min(s.FanOut, leastGrowth)))
}

// Task is what a compaction job does: it replaces ranges[From:To] with one sorted run of about Stores stores.
type Task struct{ From, To, Stores int }

// Choose returns the next task for the ranges of a manifest, or false if none is due. The oldest ranges go first. They
// are in the highest tier, so if compaction falls behind, all of its work ends up as segments, where Backlog counts it
// in full.
func Choose(ranges []Range, s Settings) (Task, bool) {
	if tasks := s.due(ranges); len(tasks) > 0 {
		return tasks[0], true
	}
	return Task{}, false
}

// overtakingShare is how many times smaller than the active job a merge must be to overtake it.
const overtakingShare = 4

// ChooseOvertaking is like Choose, while a job works on the given seqs. That job can take minutes, in which hundreds of
// segments would pile up. So a much smaller merge of later ranges doesn't wait for it.
func ChooseOvertaking(ranges []Range, active segments.Seqs, s Settings) (Task, bool) {
	later, activeBytes := 0, int64(0)
	for i, r := range ranges {
		if r.Files[0].Seqs().Overlaps(active) {
			later = i + 1
			activeBytes += r.Bytes
		}
	}

	for _, t := range s.due(ranges[later:]) {
		t.From += later
		t.To += later
		if t.Bytes(ranges) <= activeBytes/overtakingShare {
			return t, true
		}
	}
	return Task{}, false
}

// Bytes returns the size of the task's inputs.
func (t Task) Bytes(ranges []Range) (sum int64) {
	for _, r := range ranges[t.From:t.To] {
		sum += r.Bytes
	}
	return sum
}

// Backlog returns how many ranges wait to be merged, and their size.
func Backlog(ranges []Range, s Settings) (n int, bytes int64) {
	for _, t := range s.due(ranges) {
		n += t.To - t.From
		bytes += t.Bytes(ranges)
	}
	return n, bytes
}

// Settled reports for each range whether compaction has finished with it. That is true of a range of the top tier. It
// is also true of a range that later ones can never join, unless it is about to be merged.
//
// Only settled ranges may move to the object store, because a merge would replace their objects.
func Settled(ranges []Range, s Settings) []bool {
	settled := make([]bool, len(ranges))
	closed := false // no future range can be merged with ranges[i], nor with any before it
	for i := len(ranges) - 1; i >= 0; i-- {
		closed = closed || s.Top(ranges[i]) || (i+1 < len(ranges) && !s.joins(ranges[i], ranges[i+1]))
		settled[i] = closed
	}

	for _, t := range s.due(ranges) {
		clear(settled[t.From:t.To])
	}
	return settled
}

// joins reports whether a range may be merged with the one after it. They never are if time jumps backwards between
// them, because a clock was set back: times must ascend within a file.
func (s Settings) joins(r, next Range) bool {
	return r.LastTime <= next.FirstTime && s.fits(r.plus(next), 1)
}

// plus returns the size of the result of merging r with the range after it.
func (r Range) plus(next Range) Range {
	return Range{
		Messages: r.Messages + next.Messages, Bytes: r.Bytes + next.Bytes, FirstTime: r.FirstTime, LastTime: next.LastTime,
	}
}

// due returns the merges that are due, oldest first. A merge is due when FanOut neighbours are in the same tier, or
// when fewer of them have reached the limits of a range.
func (s Settings) due(ranges []Range) (tasks []Task) {
	tiers := s.tiers(ranges)
	for from := 0; from < len(ranges); {
		to := from + 1
		sum := ranges[from] // the result of merging ranges[from:to]
		full := false
		for ; tiers[from] != noTier && to < len(ranges) && tiers[to] == tiers[from]; to++ {
			if ranges[to].FirstTime < sum.LastTime { // the clock was set back
				break
			}
			full = to-from == s.FanOut || !s.fits(sum.plus(ranges[to]), 1)
			if full {
				break
			}
			sum = sum.plus(ranges[to])
		}

		if to-from == s.FanOut || (full && to-from > 1) {
			tasks = append(tasks, Task{from, to, s.stores(sum.Bytes)})
		}
		from = to
	}
	return tasks
}

// noTier marks a range that can't be merged.
const noTier = math.MinInt

// tiers returns the tier with which each range is merged, or noTier. That is the range's own tier, unless a later range
// is in a higher one. Such a range would otherwise be left behind for ever, for example if retention has rewritten its
// neighbour.
func (s Settings) tiers(ranges []Range) []int {
	tiers := make([]int, len(ranges))
	later := noTier
	for i := len(ranges) - 1; i >= 0; i-- {
		later = max(later, ranges[i].Tier)
		if s.Top(ranges[i]) || ranges[i].waits() {
			later = noTier
		}
		tiers[i] = later
	}
	return tiers
}

// stores returns the number of stores for a range of the given size.
func (s Settings) stores(bytes int64) int {
	return int(max(min((bytes+s.StoreBytes/2)/s.StoreBytes, int64(s.MaxStores)), 1))
}

// A rewrite must free at least 1/leastFreed of the size of a store.
const leastFreed = 32

// Rewrite returns a task that rewrites only ranges[i], to free the space of expired or deleted messages. It writes only
// the stores that have such messages. affectedBytes is the size of these stores, and leftBytes is an estimate of how
// much of it will remain.
//
// Rewrite returns false if a file of the range is missing, or if the task would free little space. It also waits until
// half of the affected bytes are deleted. All rewrites together then write each byte only once more, on average.
func Rewrite(ranges []Range, i int, affectedBytes, leftBytes int64, s Settings) (Task, bool) {
	mostRemains := leftBytes > affectedBytes/2
	freesLittle := affectedBytes-leftBytes < max(s.StoreBytes/leastFreed, 1)
	if ranges[i].Missing || mostRemains || freesLittle {
		return Task{}, false
	}
	return Task{i, i + 1, s.stores(leftBytes)}, true
}
