package raftlog

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// This file measures the syncs of the log, so that operators can see a slow disk: publishers wait for these syncs. It
// only reports. The watchdog stops the node if one call takes longer than Deadline.

// A disk is slow if its slow syncs add up to slowTotal within slowWindow. Three syncs of 2 s are enough, and so are 20
// of 300 ms. Counting syncs wouldn't do: a busy node has thousands per second, and a few of them are always slow.
const (
	slowSync   = 250 * time.Millisecond
	slowWindow = time.Minute
	slowTotal  = slowWindow / 10
	// maxCounted is the most that one sync adds. A pause of the process or machine looks like one very long sync.
	maxCounted = slowTotal / 3
)

// The bounds of the histogram's buckets double from firstBound. The last one is above Deadline.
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
	return stats
}
