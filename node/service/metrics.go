package service

import (
	"context"
	"errors"
	"strings"

	"chorale/api"
	"chorale/node/groups"
	"chorale/node/groups/lag"
	"chorale/node/monitor"

	"github.com/prometheus/client_golang/prometheus"
)

// This file assembles the node's Prometheus metrics. Some have names of tenants and groups in their labels,
// so they are collected for each request, according to the caller's rights.

// Metrics returns the node's metrics, to which other parts can add theirs.
func (s *Service) Metrics() *monitor.Metrics { return s.metrics }

// addMetrics registers the parts that the service knows.
func (s *core) addMetrics() {
	m, o := s.metrics, s.options
	m.Registry.MustRegister(monitor.StatusCollector{Replica: o.Replica, Members: o.Members})
	if o.Budget != nil {
		m.Registry.MustRegister(monitor.BudgetCollector{Budget: o.Budget})
	}

	m.AddQueue("publish", s.replica.Share().Batches.Waited)
	m.AddQueue("condition", s.replica.Share().Conditions.Waited)
	m.AddAdmission(s.replica.Admission())
	m.AddProvider(o.Provider)

	m.AddCounter("trace_dropped_spans_total",
		"Spans that didn't reach the receiver of traces, because it failed or there were too many.", nil, o.Traces.Dropped)
	m.AddGauge("revoked_certificates", "Certificates that the cluster has revoked.",
		func() float64 { return float64(len(s.policy().Revocations().List())) })
	m.AddGauge("storage_quotas_nearly_full",
		"Tokens and subtrees that use at least 90 % of their quota --stored-bytes.",
		func() float64 { return monitor.NearlyFullQuotas(s.replica.State().Usage()) })
}

// countRefusal counts an *Error if it is about credentials, rights or quotas.
func (s *core) countRefusal(err error) {
	e, ok := errors.AsType[*Error](err)
	if ok && (e.Reason == "UNAUTHENTICATED" || e.Reason == "DENIED" || e.Reason == api.ReasonQuota ||
		e.Reason == api.ReasonRevoked) {
		s.metrics.Refused.WithLabelValues(strings.ToLower(e.Reason)).Inc()
	}
}

// getMetrics returns the metrics as the caller may see them.
func (s *Caller) getMetrics(context.Context, *struct{}) (*prometheus.Gatherers, error) {
	all := prometheus.Gatherers{s.hideSizesIn(s.metrics.Registry), monitor.QuotaMetrics(s.quotas()), s.groupMetrics()}
	if s.token.Operates() {
		all = append(all, s.metrics.Usage.Metrics())
	}
	return &prometheus.Gatherers{monitor.MarkExperimental(all)}, nil
}

// groupMetrics returns the metrics of the groups. Their labels name only the groups whose lag the caller may see.
func (s *Caller) groupMetrics() prometheus.Gatherer {
	registry := prometheus.NewRegistry()
	visible := func(g groups.Group) bool { return s.seesGroup(g.Name) && s.mayMeasure(g) == nil }
	// Prometheus usually has a token that may see no group. Don't build an error for each group then.
	if !s.token.Operate && len(s.token.Subscribe)+len(s.token.Admin) == 0 {
		visible = func(groups.Group) bool { return false }
	}

	registry.MustRegister(lag.Collector(s.groupWatch, visible))
	registry.MustRegister(monitor.DeletionMetrics(s.replica, s.seesConsumer))
	return registry
}
