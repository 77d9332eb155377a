package monitor

import (
	"time"

	"chorale/api"
	"chorale/node/holds"
	"chorale/node/replica"
	"chorale/raftfsm"

	"github.com/prometheus/client_golang/prometheus"
)

// This file has the metrics whose labels name what teams own. They can't be in the registry that all tokens read.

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
		if q.StoredBytes > 0 && !q.Default {
			used.WithLabelValues(q.Token, q.Subtree).Set(float64(q.StoredBytesUsed))
			limit.WithLabelValues(q.Token, q.Subtree).Set(float64(q.StoredBytes))
		}
	}
	return registry
}

// HoldMetrics says how long deletions have waited. The label * stands for the holds that aren't visible.
func HoldMetrics(r *replica.Replica, visible func(holds.Hold) bool) prometheus.Collector {
	const maxNamed = 100
	waits := map[[2]string]float64{{"*", "*"}: 0}
	for _, h := range r.AsLeader().AwaitedHolders() {
		labels := [2]string{"*", "*"}
		if len(waits) <= maxNamed && visible(h.Hold) {
			labels = [2]string{string(h.Kind), h.Name}
		}
		waits[labels] = max(waits[labels], r.Clock().Time().Sub(time.Unix(0, h.Oldest)).Seconds())
	}
	gauge := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "chorale_hold_wait_seconds",
		Help: "How long the oldest deletion has waited for a service, mirror or group. Only the leader knows it.",
	}, []string{"kind", "hold"})
	for labels, seconds := range waits {
		gauge.WithLabelValues(labels[:]...).Set(seconds)
	}
	return gauge
}

// NearlyFullQuotas counts the quotas for stored bytes of which at least 90 % are used.
func NearlyFullQuotas(usage []raftfsm.Usage) (n float64) {
	for _, u := range usage {
		if u.Bytes >= u.Limit-u.Limit/10 {
			n++
		}
	}
	return n
}
