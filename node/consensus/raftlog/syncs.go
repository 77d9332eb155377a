package raftlog

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file measures the syncs of the log, because publishers wait for them. Operators see a slow disk, and a leader
// compares its disk with the others. The watchdog stops the node if one call takes longer than watchdog.Deadline.

// A disk is slow if its slow syncs add up to slowTotal within slowWindow. Three syncs of 2 s are enough, and so are 20
// of 300 ms. Counting syncs wouldn't do: a busy node has thousands per second, and a few of them are always slow.
const (
	slowSync   = 250 * time.Millisecond
	slowWindow = time.Minute
	slowTotal  = slowWindow / 10
	// maxCounted is the most that one sync adds. A pause of the process or machine looks like one very long sync.
	maxCounted = slowTotal / 3
)

// The recent syncs are those of the last RecentWindow before the newest one. They are kept as one sample per
// sampleLength. If syncs are rare or very slow, the window grows until it has minSamples.
const (
	RecentWindow = 10 * time.Second
	sampleLength = time.Second
	minSamples   = 5
)

// The bounds of the histogram's buckets double from firstBound. The last one is above watchdog.Deadline.
const (
	firstBound  = 250 * time.Microsecond
	syncBuckets = 17
)

// SyncStats says how long it has taken to write and sync new entries.
type SyncStats struct {
	Count uint64
	Total time.Duration
	// Slow describes the recent syncs if the disk is slow. Otherwise it is "".
	Slow string
	// Fastest and Slowest are the extremes of the recent syncs. They are 0 until those fill RecentWindow.
	Fastest, Slowest time.Duration

	atMost [syncBuckets]uint64
}

// Buckets returns a cumulative histogram: for each bound in seconds, how many syncs took at most that long.
func (s SyncStats) Buckets() map[float64]uint64 {
	buckets := make(map[float64]uint64, syncBuckets)
	for i, count := range s.atMost {
		buckets[(firstBound << i).Seconds()] = count
	}
	return buckets
}

// Syncs returns the statistics of all successful calls of StoreLogs. It doesn't wait for the disk.
func (s *Store) Syncs() SyncStats { return s.syncs.stats() }

// syncRecorder collects SyncStats. It is safe for concurrent use.
type syncRecorder struct {
	mu     sync.Mutex
	totals SyncStats
	slow   []timedSync
	recent []syncSample // oldest first
}

// syncSample has the extremes of the syncs that ended within sampleLength after its beginning.
type syncSample struct {
	began            time.Time
	fastest, slowest time.Duration
}

// fillWindow reports whether there are enough samples to judge a disk.
func fillWindow(samples []syncSample) bool {
	n := len(samples)
	return n >= minSamples && samples[n-1].began.Sub(samples[0].began) >= RecentWindow
}

type timedSync struct {
	ended time.Time
	took  time.Duration
}

func (s timedSync) expired() bool { return time.Since(s.ended) > slowWindow }

// record adds a sync that has just ended.
func (r *syncRecorder) record(took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.totals.Count++
	r.totals.Total += took
	for i := range r.totals.atMost {
		if took <= firstBound<<i {
			r.totals.atMost[i]++
		}
	}

	if took >= slowSync {
		r.slow = slices.DeleteFunc(r.slow, timedSync.expired)
		r.slow = append(r.slow, timedSync{time.Now(), took})
	}
	r.addRecent(took)
}

// addRecent adds a sync to the samples, and drops those that the window no longer needs. The caller holds r.mu.
func (r *syncRecorder) addRecent(took time.Duration) {
	if n := len(r.recent); n > 0 && time.Since(r.recent[n-1].began) < sampleLength {
		newest := &r.recent[n-1]
		newest.fastest = min(newest.fastest, took)
		newest.slowest = max(newest.slowest, took)
		return
	}

	r.recent = append(r.recent, syncSample{began: time.Now(), fastest: took, slowest: took})
	for fillWindow(r.recent[1:]) {
		r.recent = r.recent[1:]
	}
}

func (r *syncRecorder) stats() SyncStats {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.slow = slices.DeleteFunc(r.slow, timedSync.expired)
	var counted, longest time.Duration
	for _, s := range r.slow {
		counted += min(s.took, maxCounted)
		longest = max(longest, s.took)
	}

	stats := r.totals
	if counted >= slowTotal {
		stats.Slow = fmt.Sprintf("in the last minute, %d syncs of its log took %v or more, the longest %v",
			len(r.slow), slowSync, longest.Round(time.Millisecond))
	}

	if fillWindow(r.recent) {
		stats.Fastest = r.recent[0].fastest
		for _, s := range r.recent {
			stats.Fastest = min(stats.Fastest, s.fastest)
			stats.Slowest = max(stats.Slowest, s.slowest)
		}
	}
	return stats
}
