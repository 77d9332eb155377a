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
