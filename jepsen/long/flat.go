package main

import (
	"slices"
	"time"
)

// The names of the measures that the code refers to.
const (
	liveHeap     = "live heap, MiB"
	otherHeap    = "live heap without the cache, MiB"
	clientMemory = "resident memory of clients, MiB"
	goroutines   = "goroutines"
	openFiles    = "open files"
	diskFiles    = "files on disk"
	diskBytes    = "MiB on disk"
	storedFiles  = "files in the bucket and the backup"
	storedBytes  = "MiB in the bucket and the backup"
	metricSeries = "metric series"
	processors   = "processors in use"
	slowestAck   = "slowest acknowledgement, s"
	machineStall = "longest stall of the machine, s"

	bucketConnections = "connections to the bucket" // the goroutines and the open files leave them out

	goClients = "Go clients" // they run in this process
)

// measure is something that is plotted. It may grow by share of its level plus slack. If both are 0, it isn't judged.
type measure struct {
	name         string
	metric       string  // the node's metric that has it, if any
	unit         float64 // divides the metric
	share, slack float64
	median       bool // its level is the median, because it has spikes instead of teeth
}

var measures = []measure{
	{name: liveHeap, metric: "go_gc_heap_live_bytes", unit: mib, share: 0.1, slack: 5},
	{name: otherHeap, slack: 6, median: true},
	{name: "resident memory, MiB", metric: "process_resident_memory_bytes", unit: mib, share: 0.1, slack: 8},
	{name: clientMemory, share: 0.1, slack: 4},
	{name: goroutines, share: 0.1, slack: 10},
	{name: openFiles, share: 0.1, slack: 10},
	{name: metricSeries, slack: 60}, // a leader has about 50 more
	{name: diskFiles, share: 0.15, slack: 20},
	{name: diskBytes, share: 0.1, slack: 64}, // the size of one file of the Raft log
	{name: "topics", metric: "chorale_topics", share: 0.1, slack: 50},
	{name: "producers", metric: "chorale_producers", share: 0.1, slack: 50}, // each visitor leaves an idle one
	{name: storedFiles, share: 0.15, slack: 20, median: true},
	{name: storedBytes, share: 0.15, slack: 16, median: true},
	{name: "MQTT sessions", metric: "chorale_mqtt_sessions", share: 0.1, slack: 5},
	{name: bucketConnections, slack: 64}, // the requests of one recovery
	{name: "Raft term", metric: "chorale_raft_term"},
	{name: slowestAck},
	{name: processors},
	{name: machineStall},
}

// minPoints is how many samples a day needs for a verdict.
const minPoints = 20

// trend has the level of a series on each day of the steady time.
type trend struct {
	Measure, Of string
	Levels      []float64
	Limit       float64 // for the last level
}

func (t trend) grows() bool { return t.Levels[len(t.Levels)-1] > t.Limit }

// trendOf judges the whole days of a series that end at the time "to". The result is false if there are fewer than
// three days, or too few samples.
//
// Most series have teeth, because of merges, snapshots and erasures, and a day has the same teeth as any other. An
// erasure empties the tip and the caches, so a level is a high quantile, at which they are full again. The last day is
// compared with the higher one of the first two days, because a cache doesn't fill equally fast each day.
func trendOf(s series, m measure, from, to, day time.Duration) (trend, bool) {
	t := trend{Measure: s.Measure, Of: s.Of}
	for begin := to - (to-from)/day*day; begin < to; begin += day {
		var values []float64
		for _, p := range s.Points {
			if p[0] >= begin.Seconds() && p[0] < (begin+day).Seconds() {
				values = append(values, p[1])
			}
		}
		if len(values) < minPoints {
			return t, false
		}
		slices.Sort(values)
		level := values[len(values)*9/10]
		if m.median {
			level = values[len(values)/2]
		}
		t.Levels = append(t.Levels, level)
	}
	if len(t.Levels) < 3 {
		return t, false
	}
	t.Limit = max(t.Levels[0], t.Levels[1])*(1+m.share) + m.slack
	return t, true
}
