package main

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// This file tunes Go's garbage collector for "chorale serve", so that a node needs little more than its live data.

// minGarbage is the smallest growth in bytes that triggers a collection of a large heap.
const minGarbage = 32 << 20

// gcPercent returns the GOGC value for a heap. By default, Go lets the heap grow to twice the live data, because it
// assumes that the cost of a collection is proportional to the live data. But the collector scans only memory that
// contains pointers. Most of a node's heap consists of messages and the table of topics, which contain no pointers. So
// a node can afford to collect more often.
//
// For example, with 1 GiB of live data of which 20 MiB are scanned, the heap may grow by 12 % instead of 100 %.
func gcPercent(live, scanned uint64) int {
	return int(min(100*max(minGarbage, 2*scanned, live/8)/max(live, 1), 100))
}

// limitGarbage tunes the collector after each collection. GOGC in the environment takes precedence.
func limitGarbage() {
	if os.Getenv("GOGC") == "" {
		(&gcTuner{percent: 100}).adjust()
	}
}

// releaseEvery is how long heap memory must stay unneeded before the node returns it to the operating system.
const releaseEvery = 5 * time.Second

// gcTuner applies gcPercent, and releases memory after the heap has shrunk. The Go runtime also releases memory, but
// slowly: it can take a minute for 1 GB.
type gcTuner struct {
	percent int
	since   time.Time
	needed  uint64 // the highest heap goal since t.since
}

func (t *gcTuner) adjust() {
	if next := gcPercent(readMetric("/gc/heap/live:bytes"), readMetric("/gc/scan/total:bytes")); next != t.percent {
		t.percent = next
		debug.SetGCPercent(next) // stops the world for a moment
	}

	const heap = "/memory/classes/heap/"
	retained := readMetric(heap+"objects:bytes") + readMetric(heap+"free:bytes")
	if t.hasSurplus(time.Now(), readMetric("/gc/heap/goal:bytes"), retained) {
		debug.FreeOSMemory()
	}

	runtime.AddCleanup(new(*int), (*gcTuner).adjust, t) // runs after the next collection
}

// hasSurplus reports whether the heap holds clearly more bytes than it has recently needed. The goal is the size at
// which the next collection must end.
func (t *gcTuner) hasSurplus(now time.Time, goal, retained uint64) bool {
	t.needed = max(t.needed, goal, minGarbage)
	if now.Sub(t.since) < releaseEvery {
		return false
	}

	surplus := retained > t.needed+t.needed/8
	t.since = now
	t.needed = goal
	return surplus
}

func readMetric(name string) uint64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}
