package monitor

import (
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/admission"
	"chorale/node/service/openid"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
)

// Metrics has the registry of a node, and the metrics that handlers update. All others are computed when they are
// scraped. It is safe for concurrent use.
type Metrics struct {
	// Registry has the metrics that all tokens may see.
	Registry *prometheus.Registry
	// These are explained by their help texts in NewMetrics.
	SearchCost, Panics, Anonymous, Suppressed prometheus.Counter
	// Refused counts the calls that were refused for their credentials, rights or quotas, by reason.
	Refused *prometheus.CounterVec
	// These count what is open on this node.
	Subscriptions, Recovering, GroupMembers atomic.Int64
	// Usage counts by tenant. Only its totals are in the registry.
	Usage *Usage

	batches                           *prometheus.CounterVec
	batchBytes, messages, recordBytes prometheus.Counter
	ack, delivery                     prometheus.Histogram
}

// NewMetrics returns a registry with the metrics of the handlers and the process.
func NewMetrics(node, version string) *Metrics {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help})
	}
	seconds := func(name, help string) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{
			Namespace: Namespace, Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(0.0005, 2, 14),
		})
	}

	m := &Metrics{
		Registry: prometheus.NewRegistry(),
		Usage:    NewUsage(time.Now()),
		batches: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: Namespace, Name: "publish_batches_total",
			Help: "Published batches that clients and other nodes sent to this node, by outcome: ok, invalid, denied, " +
				"throttled, unavailable or unknown.",
		}, []string{"outcome"}),
		batchBytes: counter("publish_bytes_total",
			"Bytes of published batches that clients and other nodes sent to this node."),
		ack: seconds("publish_ack_seconds",
			"Time from the arrival of a batch at this node to its acknowledgement. Refused batches don't count."),
		delivery: seconds("delivery_seconds",
			"Time from the timestamp of a message until this node sends it to a subscriber. Each batch counts once. "+
				"Messages that are older than their subscription don't count."),
		messages:    counter("delivered_messages_total", "Messages sent to subscribers."),
		recordBytes: counter("delivered_bytes_total", "Bytes of messages sent to subscribers."),
		SearchCost:  counter("search_cost_bytes_total", "Work for the conditions of searches, as the quotas count it."),
		Anonymous:   counter("anonymous_calls_total", "Calls that were accepted without a token or a client certificate."),
		Refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Namespace: Namespace, Name: "access_refusals_total",
			Help: "Calls and batches that this node refused, by reason: unauthenticated, certificate_revoked, denied or " +
				"quota_exceeded.",
		}, []string{"reason"}),
		Suppressed: counter("audit_suppressed_refusals_total",
			"Refused calls that the audit log only counts, because they repeat a record or exceed its rate."),
		Panics: counter("handler_panics_total", "Requests that failed because of a bug in this node. The log has details."),
	}

	m.Registry.MustRegister(m.batches, m.batchBytes, m.ack, m.delivery, m.messages, m.recordBytes,
		m.Panics, m.SearchCost, m.Anonymous, m.Refused, m.Suppressed,
		// Unlike the default metrics, the live heap has no garbage in it. So it shows a leak early.
		collectors.NewGoCollector(collectors.WithGoCollectorRuntimeMetrics(
			collectors.GoRuntimeMetricsRule{Matcher: regexp.MustCompile(`^/gc/heap/live:bytes$`)})),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace:   Namespace,
			Name:        "build_info",
			Help:        "Always 1. The labels have the ID of this node and its version.",
			ConstLabels: prometheus.Labels{"node_id": node, "version": version},
		}, func() float64 { return 1 }))
	RegisterCompression(m.Registry)

	m.AddGauge("subscriptions", "Open subscriptions on this node.",
		func() float64 { return float64(m.Subscriptions.Load()) })
	m.AddGauge("subscriptions_recovering",
		"Subscriptions on this node that are far behind the newest message and are catching up.",
		func() float64 { return float64(m.Recovering.Load()) })
	m.AddCounter("calls_total",
		"Calls that clients made to this node, including refused ones. Each batch of a publish stream counts as a call.",
		nil, m.Usage.total.counts[Calls].Load)
	m.AddCounter("examined_bytes_total",
		"Bytes that this node has read to answer calls, as the read quota counts them, and data files that it has sent.",
		nil, m.Usage.total.counts[ExaminedBytes].Load)

	// Create each series with the value 0. If a series first appeared with the value 1, Prometheus
	// would miss that increase.
	for _, outcome := range []string{"ok", "invalid", "denied", "throttled", "unavailable", "unknown"} {
		m.batches.WithLabelValues(outcome)
	}
	for _, reason := range []string{"unauthenticated", "certificate_revoked", "denied", "quota_exceeded"} {
		m.Refused.WithLabelValues(reason)
	}
	return m
}

// AddGauge adds a metric whose value is computed when it is scraped.
func (m *Metrics) AddGauge(name, help string, value func() float64) {
	m.Registry.MustRegister(
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{Namespace: Namespace, Name: name, Help: help}, value))
}

// AddCounter is like AddGauge, for a counter. The labels may be nil.
func (m *Metrics) AddCounter(name, help string, labels map[string]string, value func() uint64) {
	m.Registry.MustRegister(prometheus.NewCounterFunc(
		prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help, ConstLabels: labels},
		func() float64 { return float64(value()) }))
}

// AddQueue adds the time that tenants have waited in a queue.
func (m *Metrics) AddQueue(name string, waited func() time.Duration) {
	m.Registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Namespace: Namespace, Name: "queue_wait_seconds_total", ConstLabels: prometheus.Labels{"queue": name},
		Help: "Time that work has waited for a permit, by queue.",
	}, func() float64 { return waited().Seconds() }))
}

// AddAdmission adds how much work waits for a processor.
func (m *Metrics) AddAdmission(q *admission.Queue) {
	for class := range admission.Classes {
		labels := prometheus.Labels{"class": class.String()}
		m.Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: Namespace, Name: "admission_waiting", ConstLabels: labels,
			Help: "Tasks that are waiting for a processor, by class.",
		}, func() float64 {
			waiting, _ := q.Stats(class)
			return float64(waiting)
		}))
		m.AddQueue(class.String(), func() time.Duration {
			_, waited := q.Stats(class)
			return waited
		})
	}
}

// Published records the result of a batch. A nil failure means that the batch was acknowledged.
func (m *Metrics) Published(bytes int, took time.Duration, failure *api.PublishError) {
	outcome := "ok"
	if failure != nil {
		outcome = strings.ToLower(failure.Kind.String())
	} else {
		m.ack.Observe(took.Seconds())
	}
	m.batches.WithLabelValues(outcome).Inc()
	m.batchBytes.Add(float64(bytes))
}

// Delivered records a response to a client, with at least one message. The subscription began at openedAt, in ns since
// 1970. Older messages don't count toward the latency, or a recovery would report their age as a delay.
func (m *Metrics) Delivered(to *UsageCounter, count int, records []byte, openedAt int64) {
	bytes := message.FullBytes(records)
	to.Add(DeliveredBytes, int64(bytes))
	m.messages.Add(float64(count))
	m.recordBytes.Add(float64(bytes))
	if oldest := message.Record(records).Time(); oldest >= openedAt {
		m.delivery.Observe(max(time.Since(time.Unix(0, oldest)), 0).Seconds())
	}
}

// Reading returns the counters from which the console's samples are computed.
func (m *Metrics) Reading() Reading {
	read := func(from prometheus.Metric) *dto.Metric {
		out := new(dto.Metric)
		from.Write(out) // counters and histograms never fail
		return out
	}
	return Reading{
		Delivered: uint64(read(m.messages).Counter.GetValue()), Subscriptions: m.Subscriptions.Load(),
		Ack: read(m.ack).Histogram, Delivery: read(m.delivery).Histogram,
	}
}

// AddProvider adds the metrics of the OpenID Connect provider, which issues JWTs. Without a provider, they stay 0.
func (m *Metrics) AddProvider(p *openid.Provider) {
	if p == nil {
		p = new(openid.Provider)
	}

	const (
		checks = "JWTs that this node has checked, apart from their times and groups, by outcome: ok, refused, or " +
			"unavailable if the provider's keys were missing."
		fetches = "Attempts to get the keys of the OpenID Connect provider, by outcome: ok or failed."
	)

	outcome := func(value string) map[string]string { return map[string]string{"outcome": value} }
	m.AddCounter("oidc_checks_total", checks, outcome("ok"), p.Counts.Accepted.Load)
	m.AddCounter("oidc_checks_total", checks, outcome("refused"), p.Counts.Refused.Load)
	m.AddCounter("oidc_checks_total", checks, outcome("unavailable"), p.Counts.Unanswered.Load)
	m.AddCounter("oidc_key_fetches_total", fetches, outcome("ok"), p.Counts.Fetches.Load)
	m.AddCounter("oidc_key_fetches_total", fetches, outcome("failed"), p.Counts.FailedFetches.Load)
	m.AddGauge("oidc_keys_timestamp_seconds",
		"When this node last got the keys of the OpenID Connect provider, in seconds since 1970. 0 if it never has.",
		func() float64 { return float64(p.Counts.LastFetch.Load()) })
}
