package service

import (
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/budget"
	"chorale/node/compression"
	"chorale/node/monitor"
	"chorale/node/replica"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
)

const namespace = "chorale"

// metrics holds the metrics that handlers update. All other metrics are computed when they are scraped.
type metrics struct {
	registry      *prometheus.Registry
	batches       *prometheus.CounterVec
	batchBytes    prometheus.Counter
	ack           prometheus.Histogram
	delivery      prometheus.Histogram
	messages      prometheus.Counter
	recordBytes   prometheus.Counter
	sentFileBytes prometheus.Counter
	subscriptions atomic.Int64
	recovering    atomic.Int64
	recoveryWait  prometheus.Histogram
	shareWait     prometheus.Counter
	panics        prometheus.Counter
	anonymous     prometheus.Counter
	refused       *prometheus.CounterVec
}

func newMetrics(o Options) *metrics {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help})
	}
	seconds := func(name, help string) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(0.0005, 2, 14),
		})
	}
	m := &metrics{
		registry: prometheus.NewRegistry(),
		batches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Name: "publish_batches_total",
			Help: "Published batches that clients and other nodes sent to this node, by outcome: ok, invalid, denied, throttled, unavailable or unknown.",
		}, []string{"outcome"}),
		shareWait: counter("fair_share_wait_seconds_total",
			"Time that published batches have waited, because their team was busy while other teams published (--fair-share)."),
		batchBytes: counter("publish_bytes_total", "Bytes of published batches that clients and other nodes sent to this node."),
		ack:        seconds("publish_ack_seconds", "Time from the arrival of a batch at this node to its acknowledgement. Refused batches don't count."),
		delivery: seconds("delivery_seconds",
			"Time from the timestamp of a message until this node sends it to a subscriber. Each batch counts once. Messages that are older than their subscription don't count."),
		messages:      counter("delivered_messages_total", "Messages sent to subscribers."),
		recordBytes:   counter("delivered_bytes_total", "Bytes of messages sent to subscribers."),
		sentFileBytes: counter("fetch_sent_bytes_total", "Bytes of data files sent to other nodes."),
		recoveryWait: seconds("recovery_wait_seconds",
			"Time that subscriptions wait before they read old messages. While messages are published, at most --max-recoveries of them read at the same time."),
		anonymous: counter("anonymous_calls_total", "Calls that were accepted without a token or a client certificate."),
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: namespace, Name: "access_refusals_total",
			Help: "Calls and batches that this node refused, by reason: unauthenticated, denied or quota_exceeded.",
		}, []string{"reason"}),
		panics: counter("handler_panics_total", "Requests that failed because of a bug in this node. The log has details."),
	}
	m.registry.MustRegister(m.batches, m.batchBytes, m.ack, m.delivery, m.messages, m.recordBytes, m.sentFileBytes, m.recoveryWait, m.shareWait, m.panics,
		m.anonymous, m.refused, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: namespace, Name: "subscriptions_recovering",
			Help: "Subscriptions on this node that are far behind the newest message and are catching up.",
		}, func() float64 { return float64(m.recovering.Load()) }),
		statusCollector{o},
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: namespace, Name: "trace_dropped_spans_total", Help: "Spans that didn't reach the receiver at --otlp-endpoint, because it failed or there were too many.",
		}, func() float64 { return float64(o.Traces.Dropped()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: namespace, Name: "build_info", Help: "Always 1. The labels have the ID of this node and its version.",
			ConstLabels: prometheus.Labels{"node_id": string(o.Replica.ID()), "version": o.Version},
		}, func() float64 { return 1 }))
	registerCompression(m.registry)
	if o.Budget != nil {
		m.registry.MustRegister(budgetCollector{o.Budget})
	}
	// Create each series with the value 0. If a series first appeared with the value 1, Prometheus would miss that increase.
	for _, outcome := range []string{"ok", "invalid", "denied", "throttled", "unavailable", "unknown"} {
		m.batches.WithLabelValues(outcome)
	}
	for _, reason := range []string{"unauthenticated", "denied", "quota_exceeded"} {
		m.refused.WithLabelValues(reason)
	}
	return m
}

// AddGauge adds a metric whose value is computed when it is scraped.
func (s *Service) AddGauge(name, help string, value func() float64) {
	s.metrics.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: namespace, Name: name, Help: help}, value))
}

// published records the result of a batch. A nil failure means that the batch was acknowledged.
func (m *metrics) published(bytes int, took time.Duration, failure *api.PublishError) {
	outcome := "ok"
	if failure != nil {
		outcome = strings.ToLower(failure.Kind.String())
	} else {
		m.ack.Observe(took.Seconds())
	}
	m.batches.WithLabelValues(outcome).Inc()
	m.batchBytes.Add(float64(bytes))
}

// countRefusal counts an *Error if it is about credentials, rights or quotas.
func (m *metrics) countRefusal(err error) {
	e, ok := errors.AsType[*Error](err)
	if ok && (e.Reason == "UNAUTHENTICATED" || e.Reason == "DENIED" || e.Reason == api.ReasonQuota) {
		m.refused.WithLabelValues(strings.ToLower(e.Reason)).Inc()
	}
}

// delivered records a response with at least one message. The argument "opened" is the time at which the subscription began.
func (m *metrics) delivered(count int, records []byte, opened int64) {
	m.messages.Add(float64(count))
	m.recordBytes.Add(float64(len(records)))
	if oldest := message.Record(records).Time(); oldest >= opened {
		m.delivery.Observe(max(time.Since(time.Unix(0, oldest)), 0).Seconds())
	}
}

// reading returns the counters from which the console's samples are computed.
func (m *metrics) reading() monitor.Reading {
	read := func(from prometheus.Metric) *dto.Metric {
		out := new(dto.Metric)
		from.Write(out) // counters and histograms never fail
		return out
	}
	return monitor.Reading{
		Delivered: uint64(read(m.messages).Counter.GetValue()), Subscriptions: m.subscriptions.Load(),
		Ack: read(m.ack).Histogram, Delivery: read(m.delivery).Histogram,
	}
}

// statusCollector reports the replica's status.
type statusCollector struct{ options Options }

type statusMetric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(stats) float64
}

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
	return prometheus.NewDesc(namespace+"_"+name, help, nil, nil)
}

func toInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// stats is what one scrape reports.
type stats struct {
	replica.Status
	ready               bool
	voters, votersAlive int
	topicLimit          int64
}

var statusMetrics = []statusMetric{
	flag("ready", "1 if this node serves clients, reaches the leader, and has all data files. If it is 0, /readyz says why.", func(s stats) bool { return s.ready }),
	number("voters", "Nodes that vote in the cluster. A majority of them must run.", func(s stats) int { return s.voters }),
	number("voters_alive", "Voters that this node believes to be running, including itself.", func(s stats) int { return s.votersAlive }),
	flag("upgrade_pending", "1 if this node's version has features that the cluster doesn't use yet, because some members run an older version.", func(s stats) bool { return s.View.Features < s.NewestFeatures }),

	number("last_seq", "Sequence number of the newest message on this node.", func(s stats) uint64 { return s.View.LastSeq }),
	number("oldest_seq", "Sequence number of the oldest message that retention keeps.", func(s stats) uint64 { return s.History.Oldest }),
	number("topics", "Topics in the stream.", func(s stats) uint32 { return s.Topics }),
	number("topic_limit", "Number of topics at which the cluster refuses messages to new topics.", func(s stats) int64 { return s.topicLimit }),
	number("producers", "Producers whose last message number is remembered, to recognize retries.", func(s stats) int { return int(s.View.Producers) }),

	number("tip_first_seq", "Sequence number of the oldest message that subscribers can read from memory (the tip).", func(s stats) uint64 { return s.Tip.First }),
	number("tip_last_seq", "Sequence number of the newest message that subscribers can read from memory (the tip).", func(s stats) uint64 { return s.Tip.Head }),
	number("tip_bytes", "Bytes of messages that subscribers can read from memory (the tip).", func(s stats) int64 { return int64(s.Tip.Bytes) }),
	number("tip_capacity_bytes", "Bytes of messages that this node can keep in memory for subscribers (--tip-size).", func(s stats) int64 { return int64(s.Tip.Capacity) }),
	number("tip_warmup_first_seq", "Sequence number from which this node reloads messages into memory after a restart; 0 if it isn't reloading.", func(s stats) uint64 { return s.WarmUp.From }),
	number("tip_warmup_seq", "Sequence number up to which this node has reloaded messages into memory after a restart; 0 if it isn't reloading.", func(s stats) uint64 { return s.WarmUp.At }),
	number("tip_pool_blocks", "Blocks allocated for the indexes of the messages in memory.", func(s stats) int64 { return int64(s.Tip.Blocks) }),
	number("tip_pool_free_blocks", "Blocks allocated for the indexes of the messages in memory, but not in use.", func(s stats) int64 { return int64(s.Tip.FreeBlocks) }),

	number("disk_free_bytes", "Free space on the disk of the data directory, minus the space needed for messages that are still in memory.", func(s stats) int64 { return s.Disk.Free }),
	number("disk_size_bytes", "Size of the disk of the data directory.", func(s stats) int64 { return s.Disk.Total }),
	number("disk_reserve_bytes", "The node refuses new messages while less than this is free on its disk.", func(s stats) int64 { return s.Disk.Reserve }),
	flag("disk_low", "1 if the node refuses new messages because its disk is nearly full.", func(s stats) bool { return s.Disk.Low }),

	number("data_files", "Data files of the cluster, including those in the object store.", func(s stats) int { return s.History.Files }),
	number("data_stores", "Data files that compaction has written, grouped by topic.", func(s stats) int { return s.History.Merged }),
	number("data_bytes", "Bytes of the data files of the cluster, including those in the object store.", func(s stats) int64 { return int64(s.History.Bytes) }),
	number("data_missing_files", "Data files that this node lacks or has found damaged. It copies them from other nodes.", func(s stats) int { return int(s.History.Missing) }),
	number("data_missing_bytes", "Bytes of data files that this node still has to copy from other nodes.", func(s stats) int64 { return int64(s.Fetch.MissingBytes - s.Fetch.PartialBytes) }),
	number("data_mismatches_total", "Data files that this node has built differently from the cluster. This is a bug or a hardware fault.", func(s stats) int64 { return s.Mismatches }),
	number("durable_seq", "Sequence number up to which this node has all messages in data files.", func(s stats) uint64 { return s.History.DurableEnd }),
	number("memtable_bytes", "Memory for messages that aren't in a data file yet.", func(s stats) int64 { return int64(s.History.MemoryBytes) }),
	number("cache_bytes", "Memory that caches parts of data files for subscribers.", func(s stats) int64 { return int64(s.History.CacheBytes) }),
	number("window_bytes", "Memory for the messages that subscribers have loaded from data files, but not yet received.", func(s stats) int64 { return s.History.WindowBytes }),
	number("window_waiting_subscriptions", "Subscriptions that wait until others have given such memory back.", func(s stats) int { return s.History.Waiting }),
	number("compaction_backlog_bytes", "Bytes of the data files that are due for a merge.", func(s stats) int64 { return s.BacklogBytes }),
	number("compaction_backlog", "Segments and runs that are due for a merge. The leader slows down publishers above 512, and refuses messages at 1,024.", func(s stats) int { return s.Backlog }),
	number("compaction_job_index", "Raft index of the running compaction job; 0 if there is none.", func(s stats) uint64 { return s.Job }),

	number("fetch_received_files_total", "Data files received from other nodes.", func(s stats) int64 { return int64(s.Fetch.Files) }),
	number("fetch_received_bytes_total", "Bytes of data files received from other nodes.", func(s stats) int64 { return int64(s.Fetch.Received) }),
	number("fetch_discarded_bytes_total", "Received bytes of data files that were discarded, because they were damaged or no longer needed.", func(s stats) int64 { return int64(s.Fetch.Dropped) }),
	number("scrub_read_bytes_total", "Bytes of data files that this node has read to look for damage, and found intact.", func(s stats) int64 { return int64(s.Scrub.Bytes) }),
	number("scrub_damaged_files_total", "Data files that this node found damaged or missing when it read them to look for damage.", func(s stats) int64 { return int64(s.Scrub.Bad) }),
	number("scrub_due_files", "Data files that this node still has to read in its current search for damage (--scrub-every).", func(s stats) int64 { return int64(s.Scrub.Due) }),
	number("scrub_round_timestamp_seconds", "Unix time when this node began its current search for damaged data files; 0 if there is none.", func(s stats) int64 { return unixNano(s.Scrub.Round) / 1e9 }),

	number("object_store_bytes", "Bytes of data files that the object store has, including deleted files whose objects are still kept.", func(s stats) int64 { return s.Store.Bytes + s.Store.RetiredBytes }),
	number("object_store_cold_bytes", "Bytes of data files that this node reads from the object store instead of keeping a copy.", func(s stats) int64 { return s.History.ColdBytes }),
	number("object_store_cache_bytes", "Disk space that caches reads from the object store (--object-cache-size).", func(s stats) int64 { return s.Store.CacheBytes }),
	number("object_store_needed_bytes_total", "Bytes that readers have needed from files in the object store, whether they were cached or not.", func(s stats) int64 { return s.Store.Needed }),
	number("object_store_fetched_bytes_total", "Bytes that this node has fetched from the object store for readers, because they weren't cached.", func(s stats) int64 { return s.Store.Fetched }),
	number("object_store_received_bytes_total", "Bytes received from the object store, including those that only verify an object.", func(s stats) int64 { return s.Store.Received }),
	number("object_store_sent_bytes_total", "Bytes uploaded to the object store.", func(s stats) int64 { return s.Store.Sent }),
	number("object_store_requests_total", "Requests to the object store.", func(s stats) int64 { return s.Store.Gets + s.Store.Others }),
	number("object_store_errors_total", "Requests to the object store that failed or returned wrong bytes.", func(s stats) int64 { return s.Store.Errors }),
	number("object_store_bad_objects", "Objects that this node has found lost or damaged.", func(s stats) int { return s.Store.BadObjects }),
	flag("object_store_failing", "1 if this node can't read, upload, verify or delete objects. chorale status says why.", func(s stats) bool { return len(s.Store.Problems) > 0 }),
	{newDesc("object_store_storage_dollars", "Estimated cost per month of the cluster's objects, at the prices of Amazon S3."), prometheus.GaugeValue, func(s stats) float64 { return s.Store.StorageUSD }},
	{newDesc("object_store_request_dollars", "Estimated cost per month of this node's requests, at the prices of Amazon S3."), prometheus.GaugeValue, func(s stats) float64 { return s.Store.CallUSD }},

	{newDesc("clock_ahead_seconds", "How far this node's clock is ahead of the cluster's time."), prometheus.GaugeValue, func(s stats) float64 { return s.ClockAhead.Seconds() }},
	flag("clock_wrong", "1 if this node's clock differs from the cluster's time by more than 10 seconds.", func(s stats) bool { return s.ClockWrong != "" }),

	flag("raft_leader", "1 if this node is the leader.", func(s stats) bool { return s.State == "leader" }),
	number("raft_term", "Current Raft term. It grows with each election.", func(s stats) uint64 { return s.Term }),
	number("raft_last_index", "Index of the last entry in the Raft log.", func(s stats) uint64 { return s.Last }),
	number("raft_commit_index", "Index of the last entry in the Raft log that is known to be committed.", func(s stats) uint64 { return s.Commit }),
	number("raft_applied_index", "Index of the last entry in the Raft log that was applied.", func(s stats) uint64 { return s.Applied }),
}

// Describe implements prometheus.Collector.
func (c statusCollector) Describe(out chan<- *prometheus.Desc) {
	for _, m := range statusMetrics {
		out <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c statusCollector) Collect(out chan<- prometheus.Metric) {
	o := c.options
	s := stats{Status: o.Replica.Status(), ready: o.incomplete() == "", topicLimit: int64(o.Replica.ClusterSettings().TopicLimit)}
	for _, m := range o.Members() {
		s.voters += toInt(m.Voter)
		s.votersAlive += toInt(m.Voter && m.Gossip == "alive")
	}
	for _, m := range statusMetrics {
		out <- prometheus.MustNewConstMetric(m.desc, m.kind, m.value(s))
	}
}

// budgetCollector reports the use of the budget.
type budgetCollector struct{ *budget.Budget }

func (c budgetCollector) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, out) }

func (c budgetCollector) Collect(out chan<- prometheus.Metric) {
	s := c.Status()
	emit := func(kind prometheus.ValueType, name, help string, value float64, labels prometheus.Labels) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(namespace+"_"+name, help, nil, labels), kind, value)
	}
	gauge := func(name, help string, value int64) { emit(prometheus.GaugeValue, name, help, float64(value), nil) }
	gauge("connections", "Open connections of clients and strangers. Those of other nodes don't count.", int64(s.Open))
	gauge("connections_limit", "How many connections the open file limit allows.", int64(s.Connections))
	gauge("connections_of_strangers", "Open connections that haven't shown valid credentials.", int64(s.OpenStrangers))
	gauge("connection_calls", "Calls and HTTP requests that are running, or whose responses aren't sent yet.", int64(s.Calls))
	gauge("connection_memory_bytes", "Estimated memory that the connections of clients and strangers hold.", s.HeldBytes)
	gauge("connection_memory_limit_bytes", "The limit of chorale_connection_memory_bytes; see --connection-memory.", s.Bytes)
	gauge("connection_unsent_bytes", "Memory for responses that wait for clients to read them.", s.UnsentBytes)
	gauge("connection_unread_bytes", "Memory for requests that are arriving, or that wait for their handlers.", s.UnreadBytes)
	emit(prometheus.CounterValue, "connection_wait_seconds_total",
		"Time that connections and calls have waited because their owners had used up their share of memory or processor time.", s.Waited.Seconds(), nil)
	for reason, n := range s.Closed {
		emit(prometheus.CounterValue, "connections_closed_total",
			"Connections that this node closed to protect itself, by reason: memory, descriptors, stalled, revoked, busy or oversized.",
			float64(n), prometheus.Labels{"reason": string(reason)})
	}
}

func registerCompression(registry *prometheus.Registry) {
	counter := func(name, help string, value func() uint64) {
		o := prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help}
		registry.MustRegister(prometheus.NewCounterFunc(o, func() float64 { return float64(value()) }))
	}
	counter("compression_input_bytes_total", "Bytes for subscribers that asked for compression, before compression.",
		func() uint64 { input, _ := compression.Totals(); return input })
	counter("compression_output_bytes_total", "Bytes for subscribers that asked for compression, after compression.",
		func() uint64 { _, output := compression.Totals(); return output })
}
