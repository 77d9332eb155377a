// Package sim runs a cluster of three nodes in one process, with publishers, subscribers and faults. Disks and network
// are simulated, and time is virtual (testing/synctest), so a history of many seconds takes about a second of CPU
// time. Everything follows from one seed. Package check judges what the clients saw.
package sim

import (
	"io"
	"math/rand/v2"
	"time"

	"chorale/compactor"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// nodes is the size of the cluster.
const nodes = 3

// Options of a history. Everything else follows from the seed; see plan.
type Options struct {
	Seed uint64
	// Log receives the log lines of the nodes and the injected faults; nil for none.
	Log io.Writer
}

// plan is what the seed decides before anything runs.
type plan struct {
	tipBytes, segmentBytes    int64
	append                    int    // entries per AppendEntries request
	trailing, threshold       uint64 // of Raft's snapshots, in entries
	storm                     time.Duration
	probes                    int
	producers, plain, readers int
	programs                  int  // that publish with the public client
	finalCrash                bool // all nodes lose power before the final reads
	finalRestart              bool // all nodes are restarted after them, and read again
	meanPause                 time.Duration
	maxUnits, maxUnitMessages int
	conditional               int // percentage of units with a condition
	payload                   int // usual maximum size of a message in bytes
	compact                   bool
	compaction                compactor.Settings
	compactRate               int64
	replaced                  bool                 // machines are removed, wiped, and join again
	leaderLeaves              bool                 // at the end, the leader of two voters leaves and its answers are lost
	copied                    bool                 // a copy of a data directory is started at the end
	retained                  bool                 // the retention of the stream changes now and then
	ruled                     bool                 // the retention of subtrees changes now and then
	earliest                  raftfsm.FeatureLevel // of the version that the machines start with
	clocks                    clocks
}

// clocks says whose clocks change while they run.
type clocks int

const (
	noClock clocks = iota
	oneClock
	anyClock
)

// registers reports whether nodes register their starts with the cluster, as real nodes always do.
func (p plan) registers() bool { return p.replaced || p.copied }

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func newPlan(rng *rand.Rand) plan {
	replaced := rng.IntN(3) == 0
	return plan{
		tipBytes:        pick(rng, int64(8<<10), 24<<10, 96<<10, 256<<10),
		segmentBytes:    pick(rng, int64(2<<10), 6<<10, 24<<10),
		append:          pick(rng, 1, 4, 16),
		trailing:        pick(rng, uint64(2), 8, 64),
		threshold:       pick(rng, uint64(8), 24, 96),
		storm:           time.Duration(4+rng.IntN(14)) * time.Second,
		producers:       1 + rng.IntN(2),
		plain:           rng.IntN(3),
		programs:        1 + rng.IntN(2),
		readers:         2 + rng.IntN(5),
		probes:          1 + rng.IntN(2),
		finalCrash:      rng.IntN(2) == 0,
		finalRestart:    rng.IntN(3) == 0,
		meanPause:       pick(rng, 20*time.Millisecond, 60*time.Millisecond, 200*time.Millisecond),
		maxUnits:        pick(rng, 1, 2, 6),
		maxUnitMessages: pick(rng, 1, 2, 4),
		conditional:     pick(rng, 0, 10, 40),
		payload:         pick(rng, 8, 40, 200),
		compact:         rng.IntN(8) > 0,
		compaction: compactor.Settings{
			FanOut: pick(rng, 2, 3), StoreBytes: pick(rng, int64(1<<10), 8<<10), MaxStores: pick(rng, 1, 3, 8), MaxFiles: pick(rng, 10, 1000),
			LargeBytes: pick(rng, int64(4<<10), 32<<10, 1<<30), MaxBacklog: 100,
		},
		compactRate:  pick(rng, int64(64<<10), 512<<10, 64<<20),
		replaced:     replaced,
		leaderLeaves: replaced && rng.IntN(2) == 0,
		copied:       rng.IntN(4) == 0,
		retained:     rng.IntN(4) == 0,
		ruled:        rng.IntN(2) == 0,
		clocks:       pick(rng, noClock, oneClock, anyClock),
		earliest:     pick(rng, nextVersion, nextVersion, raftfsm.NewestFeatures()),
	}
}

// settings are tiny, so that messages move from memory to files all the time, and Raft keeps so few entries that a
// follower that was away needs a snapshot.
func (p plan) settings(name string) replica.Settings {
	c := replica.RaftConfig()
	c.CommitTimeout = 20 * time.Millisecond
	c.SnapshotInterval = 500 * time.Millisecond
	c.SnapshotThreshold = p.threshold
	c.MaxAppendEntries = p.append
	c.TrailingLogs = p.trailing
	return replica.Settings{
		Tuning: replica.Tuning{
			TipBytes: p.tipBytes, SegmentBytes: p.segmentBytes, Compact: p.compact, CompactRate: p.compactRate,
			ScrubEvery: 7 * 24 * time.Hour, FetchRate: 64 << 20,
		},
		ID: serverID(name), QueueBytes: 1 << 20, Raft: c, Compaction: p.compaction,
	}
}
