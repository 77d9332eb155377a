package monitor

import (
	"strings"

	"chorale/api"
	"chorale/node/admission/budget"
	"chorale/node/replica"
	"chorale/node/status"
	"chorale/node/transport/compression"

	"github.com/prometheus/client_golang/prometheus"
)

// Namespace begins the name of each metric.
const Namespace = "chorale"

// StatusCollector reports the replica's status as metrics.
type StatusCollector struct {
	Replica *replica.Replica
	// Members returns the nodes of the cluster, as known from Raft's configuration and gossip.
	Members func() []*api.MemberStatus
}

type statusMetric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(stats) float64
}

// number returns a gauge, or a counter if the name ends with _total.
func number[T uint32 | uint64 | int | int64](name, help string, value func(stats) T) statusMetric {
	kind := prometheus.GaugeValue
	if strings.HasSuffix(name, "_total") {
		kind = prometheus.CounterValue
	}
	return statusMetric{newDesc(name, help), kind, func(s stats) float64 { return float64(value(s)) }}
}

func flag(name, help string, value func(stats) bool) statusMetric {
	return number(name, help, func(s stats) int { return toInt(value(s)) })
}

func newDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc(Namespace+"_"+name, help, nil, nil)
}

func toInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// stats is what one scrape reports.
type stats struct {
	status.Status
	voters, votersAlive int
	topicLimit          int64
}

var statusMetrics = []statusMetric{
	flag("ready",
		"1 if this node serves clients, can read all messages, and is a voter if it is meant to be one. "+
			"If 0, /readyz says why.",
		func(s stats) bool { return s.Readiness.Ready() }),
	number("voters", "Nodes that vote in the cluster. A majority of them must run.", func(s stats) int {
		return s.voters
	}),
	number("voters_alive", "Voters that this node believes to be running, including itself.", func(s stats) int {
		return s.votersAlive
	}),
	number("voters_spare", "How many more voters can fail before publishing stops; 0 if this node knows no leader.",
		func(s stats) int { return s.Quorum.Spare() }),
	number("data_copies", "Running nodes that have the least-copied data file; 0 if this node knows no leader.",
		func(s stats) int { return s.Quorum.Copies }),
	flag("upgrade_pending",
		"1 if this node's version has features that the cluster doesn't use yet, because some members run an older version.",
		func(s stats) bool { return s.View.Features < s.NewestFeatures }),

	number("last_seq", "Sequence number of the newest message on this node.", func(s stats) uint64 {
		return s.View.LastSeq
	}),
	number("oldest_seq", "Sequence number of the oldest message that retention keeps.", func(s stats) uint64 {
		return max(s.History.Oldest, s.View.TrimPoint)
	}),
	number("topics", "Topics in the stream.", func(s stats) uint32 { return s.Topics }),
	number("topic_limit", "Number of topics at which the cluster refuses messages to new topics.", func(s stats) int64 {
		return s.topicLimit
	}),
	number("producers", "Producers whose last message number is remembered, to recognize retries.", func(s stats) int {
		return int(s.View.Producers)
	}),

	number("erasures_unfinished", "Erasures that are waiting or running.", func(s stats) uint64 {
		n := uint64(len(s.Erasures.Waiting()))
		for _, b := range s.Erasures.Batches {
			if b.Done == 0 {
				n += b.Erasures.Count()
			}
		}
		return n
	}),
	number("erasure_begin_timestamp_seconds", "When the oldest unfinished batch of erasures began; 0 if there is none.",
		func(s stats) int64 { return s.Erasures.Unfinished().Begun / 1e9 }),

	number("tip_bytes", "Bytes of messages that subscribers can read from memory (the tip).", func(s stats) int64 {
		return int64(s.Tip.Bytes)
	}),

	number("disk_free_bytes",
		"Free space on the disk of the data directory, minus the space needed for messages that are still in memory.",
		func(s stats) int64 { return s.Disk.Free }),
	number("disk_size_bytes", "Size of the disk of the data directory.", func(s stats) int64 { return s.Disk.Total }),
	number("disk_reserve_bytes", "The node refuses new messages while less than this is free on its disk.",
		func(s stats) int64 { return s.Disk.Reserve }),
	flag("disk_low", "1 if the node refuses new messages because its disk is nearly full.", func(s stats) bool {
		return s.Disk.Low
	}),

	number("data_files", "Data files of the cluster, including those in the object store.", func(s stats) int {
		return s.History.Files
	}),
	number("data_bytes", "Bytes of the data files of the cluster, including those in the object store.",
		func(s stats) int64 { return int64(s.History.Bytes) }),
	number("data_missing_files", "Data files that this node lacks or has found damaged. It copies them from other nodes.",
		func(s stats) int { return int(s.History.Missing) }),
	number("data_missing_bytes", "Bytes of data files that this node still has to copy from other nodes.",
		func(s stats) int64 { return int64(s.Fetch.MissingBytes - s.Fetch.PartialBytes) }),
	number("data_mismatches_total",
		"Data files that this node has built differently from the cluster. This is a bug or a hardware fault.",
		func(s stats) int64 { return s.Mismatches }),
	number("memtable_bytes", "Memory for messages that aren't in a data file yet.", func(s stats) int64 {
		return int64(s.History.MemoryBytes)
	}),
	number("cache_bytes", "Memory that caches parts of data files for subscribers.", func(s stats) int64 {
		return int64(s.History.CacheBytes)
	}),
	number("window_bytes", "Memory for the messages that subscribers have loaded from data files, but not yet received.",
		func(s stats) int64 { return s.History.WindowBytes }),
	number("window_waiting_subscriptions", "Subscriptions that wait until others have given such memory back.",
		func(s stats) int { return s.History.Waiting }),
	number("compaction_backlog_bytes", "Bytes of the data files that are due for a merge.", func(s stats) int64 {
		return s.BacklogBytes
	}),
	number("compaction_backlog",
		"Segments and runs that are due for a merge. If 32 of them are segments, the cluster slows down bulk loads, "+
			"and it refuses messages at 1,024.", func(s stats) int { return s.Backlog }),

	number("fetch_received_bytes_total", "Bytes of data files received from other nodes.", func(s stats) int64 {
		return int64(s.Fetch.Received)
	}),
	number("scrub_damaged_files_total",
		"Data files that this node found damaged or missing when it read them to look for damage.", func(s stats) int64 {
			return int64(s.Scrub.Bad)
		}),
	number("scrub_round_timestamp_seconds",
		"Unix time when this node began its current search for damaged data files; 0 if there is none.", func(s stats) int64 {
			return max(s.Scrub.Round.Unix(), 0)
		}),

	number("object_store_bytes",
		"Bytes of data files that the object store has, including deleted files whose objects are still kept.",
		func(s stats) int64 { return s.Objects.Bytes + s.Objects.RetiredBytes }),
	number("object_store_cold_bytes",
		"Bytes of data files that this node reads from the object store instead of keeping a copy.", func(s stats) int64 {
			return s.History.ColdBytes
		}),
	number("object_store_uncached_index_bytes",
		"Bytes of the indexes of cold files that this node has yet to fetch, or that don't fit into its cache.",
		func(s stats) int64 { return s.Objects.UncachedIndexes }),
	number("object_store_needed_bytes_total",
		"Bytes that readers have needed from files in the object store, whether they were cached or not.",
		func(s stats) int64 { return s.Objects.Needed }),
	number("object_store_fetched_bytes_total",
		"Bytes that this node has fetched from the object store for readers, because they weren't cached.",
		func(s stats) int64 { return s.Objects.Fetched }),
	number("object_store_sent_bytes_total", "Bytes uploaded to the object store.", func(s stats) int64 {
		return s.Objects.Sent
	}),
	number("object_store_requests_total", "Requests to the object store.", func(s stats) int64 {
		return s.Objects.Gets + s.Objects.Others
	}),
	number("object_store_errors_total", "Requests to the object store that failed or returned wrong bytes.",
		func(s stats) int64 { return s.Objects.Errors }),
	number("object_store_bad_objects", "Objects that this node has found lost or damaged.", func(s stats) int {
		return s.Objects.BadObjects
	}),
	flag("object_store_failing", "1 if this node can't read, upload, verify or delete objects. chorale status says why.",
		func(s stats) bool { return len(s.Objects.Problems) > 0 }),

	{
		newDesc("clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time."), prometheus.GaugeValue,
		func(s stats) float64 { return s.ClockAhead.Seconds() },
	},

	flag("raft_leader", "1 if this node is the leader.", func(s stats) bool { return s.Role == status.RoleLeader }),
	number("raft_term", "Current Raft term. It grows with each election.", func(s stats) uint64 { return s.Term }),
	number("raft_last_index", "Index of the last entry in the Raft log.", func(s stats) uint64 { return s.Last }),
	number("raft_commit_index", "Index of the last entry in the Raft log that is known to be committed.",
		func(s stats) uint64 { return s.Commit }),
	number("raft_applied_index", "Index of the last entry in the Raft log that was applied.", func(s stats) uint64 {
		return s.Applied
	}),
}

var problemDesc = prometheus.NewDesc(Namespace+"_problem",
	"1 for each kind of problem that this node reports. chorale status says why, and what to do.",
	[]string{"kind", "severity"}, nil)

var syncDesc = newDesc("disk_sync_seconds", "Time to write new entries to the Raft log and sync them.")

// Describe implements prometheus.Collector.
func (c StatusCollector) Describe(out chan<- *prometheus.Desc) {
	out <- problemDesc
	out <- syncDesc
	for _, m := range statusMetrics {
		out <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c StatusCollector) Collect(out chan<- prometheus.Metric) {
	s := stats{Status: c.Replica.Status(), topicLimit: int64(c.Replica.State().Settings().TopicLimit)}
	for _, m := range c.Members() {
		s.voters += toInt(m.Voter)
		s.votersAlive += toInt(m.Voter && m.Gossip == "alive")
	}

	for _, m := range statusMetrics {
		out <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value(s))
	}
	out <- prometheus.MustNewConstHistogram(syncDesc, s.Syncs.Count, s.Syncs.Total.Seconds(), s.Syncs.Buckets())

	reported := map[status.Kind]bool{}
	for _, p := range s.Problems { // the worst of each kind
		if !reported[p.Kind] {
			reported[p.Kind] = true
			out <- prometheus.MustNewConstMetric(problemDesc, prometheus.GaugeValue, 1, string(p.Kind), string(p.Severity))
		}
	}
}

// BudgetCollector reports the use of a budget as metrics.
type BudgetCollector struct{ *budget.Budget }

// Describe implements prometheus.Collector.
func (c BudgetCollector) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, out) }

// Collect implements prometheus.Collector.
func (c BudgetCollector) Collect(out chan<- prometheus.Metric) {
	s := c.Status()
	emit := func(kind prometheus.ValueType, name, help string, value float64, labels prometheus.Labels) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(Namespace+"_"+name, help, nil, labels), kind, value)
	}
	gauge := func(name, help string, value int64) { emit(prometheus.GaugeValue, name, help, float64(value), nil) }

	gauge("connections", "Open connections of clients, authenticated or not. Those of other nodes don't count.",
		int64(s.Open))
	gauge("connections_limit", "How many connections the open file limit allows.", int64(s.Connections))
	gauge("unauthenticated_connections", "Open connections that haven't shown valid credentials.",
		int64(s.OpenUnauthenticated))
	gauge("connection_memory_bytes", "Estimated memory that the connections of clients hold, authenticated or not.",
		s.ChargedBytes)
	gauge("connection_memory_limit_bytes", "The limit of chorale_connection_memory_bytes; see --connection-memory.",
		s.Bytes)

	emit(prometheus.CounterValue, "connection_wait_seconds_total",
		"Time that unauthenticated callers have waited for processor time, and calls for memory.", s.Waited.Seconds(), nil)
	for reason, n := range s.Closed {
		emit(prometheus.CounterValue, "connections_closed_total",
			"Connections that this node closed to protect itself, by reason: memory, descriptors, stalled, revoked, "+
				"busy or oversized.",
			float64(n), prometheus.Labels{"reason": string(reason)})
	}
}

// RegisterCompression adds the metrics of package compression.
func RegisterCompression(registry *prometheus.Registry) {
	counter := func(name, help string, value func() uint64) {
		o := prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help}
		registry.MustRegister(prometheus.NewCounterFunc(o, func() float64 { return float64(value()) }))
	}
	counter("compression_input_bytes_total", "Bytes for subscribers that asked for compression, before compression.",
		func() uint64 { input, _ := compression.Totals(); return input })
	counter("compression_output_bytes_total", "Bytes for subscribers that asked for compression, after compression.",
		func() uint64 { _, output := compression.Totals(); return output })
}
