// Package sim runs a cluster of three nodes in one process, with publishers, subscribers and faults. Disks and network
// are simulated, and time is virtual (testing/synctest), so a run of many seconds takes under a second of CPU time. One
// seed determines everything that happens. The checkers in jepsen/check then verify what the clients saw.
package sim

import (
	"io"
	"math/rand/v2"
	"time"

	"chorale/compactor"
	"chorale/jepsen/history"
	"chorale/node/consensus"
	"chorale/node/replica"
	"chorale/raftfsm"
)

// nodes is the size of the cluster.
const nodes = 3

// Options configure one run. All other parameters are derived from the seed; see the type plan.
type Options struct {
	Seed uint64
	// Log receives the log lines of the nodes and the injected faults; nil for none.
	Log io.Writer
	// FailFast makes the run panic at its first finding.
	FailFast bool
}

// plan holds the parameters of a run. They are derived from the seed before the run starts. Each run uses
// all features of the product, on the same topics. The plan only says how much, and with which faults.
type plan struct {
	tipBytes, segmentBytes int64
	append                 int    // entries per AppendEntries request
	trailing, threshold    uint64 // Raft's TrailingLogs and SnapshotThreshold

	storm                     time.Duration // how long faults are injected
	probes                    int           // number of goroutines that make short reads; see cluster.probe
	producers, plain, readers int           // numbers of clients; "plain" publishers have no producer ID
	programs                  int           // number of publishers that use the Go client
	standbys                  bool          // instances take over a producer from each other
	outcomes                  uint64        // how many outcomes of a producer are remembered
	tenants                   int           // number of tenants with their own tokens: 0, or at least 2
	quotas                    []uint64      // the stored bytes that each tenant may have
	guests                    bool          // tenants give tokens to guests, and take them away again

	finalCrash   bool // all nodes lose power before the final reads
	finalRestart bool // after the final reads, restart all nodes and repeat the reads

	meanPause                                time.Duration
	maxAtomicBatches, maxAtomicBatchMessages int
	conditional                              int // percentage of atomic batches with a condition
	payload                                  int // usual maximum size of a message in bytes

	compact     bool
	compaction  compactor.Settings
	compactRate int64

	replaced bool // machines are removed, wiped, and join again
	// at the end, the leader is removed from a two-voter cluster while the network drops its responses
	leaderLeaves     bool
	copied           bool // at the end, a process starts on a copy of a data directory
	loadDrill        bool // at the end, another cluster runs a loadDrill
	silenceDrill     bool // likewise for a silenceDrill
	replacementDrill bool // likewise for a replacementDrill
	diskDrill        bool // likewise for a diskDrill
	transferDrill    bool // and for a transferDrill

	diskReserve int64 // if not 0, the disks are finite, and the nodes watch their free space

	fetchDelay time.Duration // see cluster.fetchDelay; it applies during the storm

	retainEvery     time.Duration // the longest time between two changes of the retention
	deleteEvery     time.Duration // the longest time between two steps of cluster.deleteTopics
	steadyRetention bool          // the whole stream has a limit from the start, which lets it keep several runs
	keepLast        int64         // if not 0, all rules of the operator keep this many messages
	mirror          history.Mirror
	forgetEvery     time.Duration // see replica.Settings
	topicsPerEntry  int           // see replica.Settings

	earliest    raftfsm.FeatureLevel // feature level of the version that the machines start with
	latest      raftfsm.FeatureLevel // feature level of the version that they can be upgraded to
	clocks      clocks
	stored      bool // old files move to an object store
	earlyFaults bool // the faults begin before the machines have formed a cluster

	consumers int // number of machines that do the work
	work      history.Work
}

// clocks says which machines can get a wrong clock during a run.
type clocks int

const (
	noClock clocks = iota
	oneClock
	anyClock
	skewedClocks // all differ by a few seconds, which the cluster tolerates
)

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func upTo(rng *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(most)))
}

func newPlan(rng *rand.Rand) plan {
	replaced := rng.IntN(3) == 0
	p := plan{
		tipBytes:               pick(rng, int64(8<<10), 24<<10, 96<<10, 256<<10),
		segmentBytes:           pick(rng, int64(2<<10), 6<<10, 24<<10),
		append:                 pick(rng, 1, 4, 16),
		trailing:               pick(rng, uint64(2), 8, 64),
		threshold:              pick(rng, uint64(8), 24, 96),
		storm:                  time.Duration(4+rng.IntN(14)) * time.Second,
		producers:              1 + rng.IntN(2),
		plain:                  rng.IntN(3),
		programs:               1 + rng.IntN(2),
		readers:                2 + rng.IntN(5),
		probes:                 1 + rng.IntN(2),
		finalCrash:             rng.IntN(2) == 0,
		finalRestart:           rng.IntN(3) == 0,
		meanPause:              pick(rng, 20*time.Millisecond, 60*time.Millisecond, 200*time.Millisecond),
		maxAtomicBatches:       pick(rng, 1, 2, 6),
		maxAtomicBatchMessages: pick(rng, 1, 2, 4),
		conditional:            pick(rng, 0, 10, 40),
		payload:                pick(rng, 8, 40, 200),
		compact:                rng.IntN(8) > 0,
		compaction: compactor.Settings{
			FanOut: pick(rng, 2, 3), StoreBytes: pick(rng, int64(1<<10), 8<<10), MaxStores: pick(rng, 1, 3, 8),
			RangeBytes: pick(rng, int64(8<<10), 16<<10, 64<<10, 1<<30), MaxBacklog: 100,
			GatherBytes: 8 << 10, // so that even these small runs have a projection
		},
		compactRate:  pick(rng, int64(64<<10), 512<<10, 0),
		replaced:     replaced,
		leaderLeaves: replaced && rng.IntN(2) == 0,
		copied:       rng.IntN(4) == 0,
		retainEvery:  pick(rng, 2*time.Second, 4*time.Second, 12*time.Second),
		keepLast:     pick[int64](rng, 0, 0, 0, 0, 1, 3),
		deleteEvery:  pick(rng, time.Second, 2*time.Second, 4*time.Second),
		clocks:       pick(rng, noClock, oneClock, anyClock, skewedClocks),
		earliest:     raftfsm.NewestFeatures(),
		latest:       pick(rng, nextVersion, raftfsm.NewestFeatures(), raftfsm.NewestFeatures(), raftfsm.NewestFeatures()),
		forgetEvery:  pick(rng, time.Millisecond, time.Millisecond, 2*time.Second, time.Hour),
		stored:       rng.IntN(3) == 0,
		standbys:     rng.IntN(3) > 0,
		outcomes:     pick(rng, uint64(4), 32, raftfsm.OutcomeWindow),
		tenants:      pick(rng, 0, 0, 2, 2),
		guests:       rng.IntN(3) > 0,
		earlyFaults:  rng.IntN(4) == 0, // they can keep the cluster from working for much of the storm
		consumers:    pick(rng, 1, 2, 2),
		work:         newWork(rng),
		mirror: history.Mirror{
			Filters: pick(rng, []string{"**"}, []string{"app/**"}, []string{"app/users/**", "app/*/created", "sys/**"}),
			Prefix:  pick(rng, "", "eu/"),
		},
	}

	if p.stored { // compaction produces small files, so that many move to the store
		p.compaction.RangeBytes = pick(rng, int64(3<<10), 12<<10)
	}
	for range p.tenants {
		p.quotas = append(p.quotas, pick(rng, uint64(noQuota), noQuota, 4<<10, 16<<10))
	}
	p.topicsPerEntry = pick(rng, 2, 4, 16, raftfsm.DefaultTopicsPerEntry)
	p.loadDrill = rng.IntN(3) == 0
	p.silenceDrill = rng.IntN(4) == 0
	p.replacementDrill = rng.IntN(8) == 0
	p.fetchDelay = pick(rng, 0, 0, 0, 0, 500*time.Millisecond, 3*time.Second)
	p.steadyRetention = rng.IntN(4) == 0
	p.diskDrill = rng.IntN(3) == 0
	p.transferDrill = rng.IntN(4) == 0
	return p
}

// forTarget returns the plan for the target of the mirror. Its files and its log are larger, which saves time.
func (p plan) forTarget() plan {
	p.stored = false
	p.segmentBytes = 128 << 10
	p.threshold = 1024
	return p
}

// settings returns a node's settings. The sizes are tiny, so that messages constantly move from memory to files. Raft
// keeps so few entries that a follower needs a snapshot after an outage.
func (p plan) settings(name string) replica.Settings {
	c := consensus.DefaultConfig()
	c.CommitTimeout = 20 * time.Millisecond
	c.SnapshotInterval = 500 * time.Millisecond
	c.SnapshotThreshold = p.threshold
	c.MaxAppendEntries = p.append
	c.TrailingLogs = p.trailing
	return replica.Settings{
		Tuning: replica.Tuning{
			TipBytes: p.tipBytes, SegmentBytes: p.segmentBytes, Compact: p.compact, CompactRate: p.compactRate,
			ScrubEvery: 7 * 24 * time.Hour, FetchRate: 64 << 20, DiskReserve: p.diskReserve,
		},
		Builders: 1 + int(name[len(name)-1])%3, // differs between nodes, and must not depend on the machine's cores
		ID:       serverID(name), QueueBytes: 1 << 20, Raft: c, Compaction: p.compaction, ForgetEvery: p.forgetEvery,
		OutcomeWindow: p.outcomes, TopicsPerEntry: p.topicsPerEntry, DirectBytes: int(p.segmentBytes / 4),
	}
}
