package monitor

import (
	"time"

	"chorale/api"
	"chorale/node/replica"
	"chorale/node/replica/erasure"
	"chorale/raftfsm"

	"github.com/prometheus/client_golang/prometheus"
)

// This file has the metrics whose labels name what tenants own. They can't be in the registry that all tokens read.
// So they are built for each scrape, from what its token may see.

// QuotaMetrics returns the metrics of those quotas that limit stored bytes.
func QuotaMetrics(quotas []*api.Quota) prometheus.Gatherer {
	registry := prometheus.NewRegistry()
	gauge := func(name, help string) *prometheus.GaugeVec {
		g := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: Namespace, Name: name, Help: help},
			[]string{"token", "subtree"})
		registry.MustRegister(g)
		return g
	}
	used := gauge("quota_stored_bytes", "Bytes that count toward the quota --stored-bytes of a token or a subtree.")
	limit := gauge("quota_stored_limit_bytes", "The quota --stored-bytes of a token or a subtree.")

	for _, q := range quotas {
		if q.StoredBytes > 0 && !q.Default { // the default is only a template for new tokens
			used.WithLabelValues(q.Token, q.Subtree).Set(float64(q.StoredBytesUsed))
			limit.WithLabelValues(q.Token, q.Subtree).Set(float64(q.StoredBytes))
		}
	}
	return registry
}

// labeledTenants limits how many tenants the metrics name.
const labeledTenants = 50

// Metrics returns the counters of the tenants that are busiest now. A tenant's counters go on while it isn't among
// them. There is no series for the other tenants, because it would shrink whenever one of them gets its own label.
func (u *Usage) Metrics() prometheus.Gatherer {
	registry := prometheus.NewRegistry()
	counter := func(name, help string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help},
			[]string{"tenant"})
		registry.MustRegister(c)
		return c
	}
	counters := [resources]*prometheus.CounterVec{
		Calls: counter("tenant_calls_total", "A tenant's part of chorale_calls_total."),
		PublishedBytes: counter("tenant_published_bytes_total",
			"A tenant's part of chorale_publish_bytes_total, without the batches that other nodes have forwarded."),
		DeliveredBytes: counter("tenant_delivered_bytes_total", "A tenant's part of chorale_delivered_bytes_total."),
		ExaminedBytes:  counter("tenant_examined_bytes_total", "A tenant's part of chorale_examined_bytes_total."),
	}

	u.mu.Lock()
	tenants := u.tenants.busiest()
	u.mu.Unlock()
	for _, tenant := range tenants[:min(len(tenants), labeledTenants)] {
		for r, count := range tenant.read() {
			counters[r].WithLabelValues(tenant.name.Tenant).Add(float64(count))
		}
	}
	return registry
}

// DeletionMetrics says how long deletions have waited for groups. The label * stands for those that aren't visible.
// A group that handles deletions needs the exact filter to remove its own copies. So the cluster keeps the tombstone
// until the group has committed the event, and a stopped group delays erasures.
func DeletionMetrics(r *replica.Replica, visible func(erasure.Consumer) bool) prometheus.Collector {
	const maxNamed = 100
	waits := map[string]float64{"*": 0}
	for _, c := range r.AsLeader().AwaitedConsumers() {
		group := "*"
		if len(waits) <= maxNamed && visible(c) {
			group = c.Name
		}
		oldest := time.Unix(0, c.Pending[0].Time)
		waits[group] = max(waits[group], r.Clock().Time().Sub(oldest).Seconds())
	}

	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "chorale_deletion_wait_seconds",
		Help: "How long the oldest deletion has waited for a group that handles deletions. Only the leader knows it.",
	}, []string{"group"})
	for group, seconds := range waits {
		gauge.WithLabelValues(group).Set(seconds)
	}
	return gauge
}

// NearlyFullQuotas counts the quotas for stored bytes of which at least 90 % are used.
// The count names no tenant, so all tokens may see it.
func NearlyFullQuotas(usage []raftfsm.Usage) (n float64) {
	for _, u := range usage {
		if u.Bytes >= u.Limit-u.Limit/10 {
			n++
		}
	}
	return n
}
