package replica

import (
	"cmp"
	"crypto/rand"
	"math"
	"runtime"
	"time"

	"chorale/compactor"
	"chorale/internal/message"
	"chorale/node/consensus"
	"chorale/node/replica/offload"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// Tuning holds the settings that operators choose with flags of chorale serve.
type Tuning struct {
	TipBytes int64 // memory for the newest messages
	// SegmentBytes and PayloadLimit only matter if this node bootstraps a cluster; see raftfsm.Settings.
	SegmentBytes int64
	PayloadLimit int
	// ForgetProducers is how long the cluster remembers an idle producer. It only matters for a new cluster, too.
	ForgetProducers time.Duration
	// DiskReserve is the free space below which a node takes no new messages; 0 means a tenth of the disk, up to 1 GiB.
	DiskReserve int64
	// SnapshotBytes is how much log is written between snapshots. After a snapshot, the log keeps half this amount.
	// A leader keeps more while a follower is catching up.
	SnapshotBytes int64
	// Compact lets this node propose compaction jobs when it leads. All nodes run the jobs, regardless of this setting.
	Compact bool
	// CompactRate limits the bytes per second that compaction reads, unless it is far behind. 0 adapts to the load.
	CompactRate int64
	// ScrubEvery is how often each data file is verified; 0 means never. ScrubRate limits how many bytes per second the
	// scrub reads; 0 derives the rate from ScrubEvery.
	ScrubEvery time.Duration
	ScrubRate  int64
	// FetchRate limits how many bytes per second are fetched from other nodes; 0 means no limit.
	FetchRate int64
	// RemoveDead is how long this node, as the leader, waits before it removes a silent member; 0 means that it removes
	// none.
	RemoveDead time.Duration

	// The remaining fields only matter with an object store; see offload.Options.
	LocalHistory       offload.LocalHistory
	ObjectCacheBytes   int64
	DeleteObjectsAfter time.Duration
}

// DefaultTuning returns the values that apply if no flags are given.
func DefaultTuning() Tuning {
	return Tuning{
		TipBytes:      256 << 20,
		SegmentBytes:  16 << 20,
		PayloadLimit:  message.DefaultPayloadLimit,
		SnapshotBytes: 256 << 20,
		Compact:       true,
		ScrubEvery:    7 * 24 * time.Hour,
		FetchRate:     64 << 20,

		ForgetProducers:    raftfsm.DefaultProducerRetention,
		ObjectCacheBytes:   1 << 30,
		DeleteObjectsAfter: 7 * 24 * time.Hour,
	}
}

// Settings configure a replica. A zero field gets its default, unless zero is a valid value for that field.
type Settings struct {
	Tuning
	ID raft.ServerID
	// Cluster returns the ID to give a new cluster. If the function is nil, the first leader generates a random ID.
	Cluster    func() raftfsm.ClusterID
	QueueBytes int64 // limits the total size of submitted batches that have no result yet
	Compaction compactor.Settings

	// HeapBytes is the memory that the node has besides its tip. If it is small, the replica shrinks its buffers.
	HeapBytes int64
	// Builders is how many memtables may be written at the same time. The default is one per two cores, up to four.
	Builders int

	// Incarnation and StartID identify the data directory and this start of the node; see members.Directory.
	Incarnation members.Incarnation
	StartID     members.StartID
	// Steady is how long a new node must stay caught up before it may vote.
	Steady time.Duration

	// ForgetEvery is how often the leader looks for topics without messages. It forgets a topic that is empty in two
	// checks in a row.
	ForgetEvery time.Duration
	// TopicsPerEntry is the size of the pieces in which the leader deletes and forgets topics; see raftfsm.Survey.
	TopicsPerEntry int
	// DirectBytes is 0, except in the simulation; see segments.Options.
	DirectBytes int
	// OutcomeWindow and RegistersLimit are for tests; see raftfsm.Options.
	OutcomeWindow  uint64
	RegistersLimit int64
	// ListObjectsEvery is how often the node looks for objects that the object store has lost.
	ListObjectsEvery time.Duration

	// StopWait limits the whole shutdown. A longer one is stuck in disk I/O.
	StopWait time.Duration
	// Features is the highest feature level that this version knows.
	Features raftfsm.FeatureLevel
	Version  string // of the program, for operators
	// Raft defaults to consensus.DefaultConfig(). LocalID and Logger are always replaced.
	Raft *raft.Config
}

const (
	defaultQueueBytes  = 64 << 20
	defaultForgetEvery = 30 * time.Second
	defaultStopWait    = 8 * time.Second
	defaultListEvery   = 10 * time.Minute
)

// Each share is a divisor of Settings.HeapBytes: the queue gets at most a sixteenth, for example. The rest is for
// connections, merges, the state and garbage.
const (
	queueShare     = 16
	logShare       = 16
	cacheShare     = 24 // for each of two caches
	objectsShare   = 10 // for the index of the cache of the object store
	windowShare    = 6
	memtableShare  = 4
	heapPerBuilder = 256 << 20
)

func (s Settings) withDefaults() Settings {
	d := DefaultTuning()
	s.TipBytes = cmp.Or(s.TipBytes, d.TipBytes)
	s.SegmentBytes = cmp.Or(s.SegmentBytes, d.SegmentBytes)
	s.PayloadLimit = cmp.Or(s.PayloadLimit, d.PayloadLimit)
	s.ForgetProducers = cmp.Or(s.ForgetProducers, d.ForgetProducers)
	s.SnapshotBytes = cmp.Or(s.SnapshotBytes, d.SnapshotBytes)

	s.HeapBytes = cmp.Or(s.HeapBytes, math.MaxInt64)
	s.QueueBytes = cmp.Or(s.QueueBytes, min(defaultQueueBytes, s.HeapBytes/queueShare))
	builders := min(int64(runtime.GOMAXPROCS(0)/2), s.HeapBytes/heapPerBuilder, maxBuilders)
	s.Builders = cmp.Or(s.Builders, int(builders), 1)

	s.ForgetEvery = cmp.Or(s.ForgetEvery, defaultForgetEvery)
	s.TopicsPerEntry = cmp.Or(s.TopicsPerEntry, raftfsm.DefaultTopicsPerEntry)
	s.ObjectCacheBytes = cmp.Or(s.ObjectCacheBytes, d.ObjectCacheBytes)
	s.DeleteObjectsAfter = cmp.Or(s.DeleteObjectsAfter, d.DeleteObjectsAfter)
	s.ListObjectsEvery = cmp.Or(s.ListObjectsEvery, defaultListEvery)
	s.Compaction = cmp.Or(s.Compaction, compactor.DefaultSettings())
	s.StopWait = cmp.Or(s.StopWait, defaultStopWait)
	s.Features = cmp.Or(s.Features, raftfsm.NewestFeatures())
	if s.Raft == nil {
		s.Raft = consensus.DefaultConfig()
	}
	return s
}

const (
	// heapPerTopic is the memory of a topic with a name of topic.NameBytesPerTopic, with some room for deleting it.
	heapPerTopic = 140
	// heapBesidesTopics is the part of the heap that topics must leave for everything else.
	heapBesidesTopics = 128 << 20
	topicCapacityStep = 100_000
)

// topicCapacity returns how many topics fit into this node's memory, as a round number.
func (s Settings) topicCapacity() int64 {
	topics := (s.HeapBytes - heapBesidesTopics) / heapPerTopic
	return max(topics/topicCapacityStep, 1) * topicCapacityStep
}

// genesis returns the first command of a new cluster. Its settings then apply to all nodes, whatever memory they have.
func (s Settings) genesis() raftfsm.Genesis {
	g := raftfsm.Genesis{ProducerRetention: int64(s.ForgetProducers), Settings: raftfsm.Settings{
		SegmentBytes: s.SegmentBytes,
		PayloadLimit: int64(s.PayloadLimit),
		TopicLimit:   min(s.topicCapacity(), raftfsm.DefaultTopicLimit),
	}}
	g.Capacity = g.Settings.TopicLimit

	if s.Cluster != nil {
		g.Cluster = s.Cluster()
	} else {
		rand.Read(g.Cluster[:])
	}
	return g
}
