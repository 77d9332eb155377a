package main

import (
	"strings"

	"chorale/client/mirror"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// mirrorMetrics are the metrics of chorale mirrors run. A mirror is a process outside the nodes, so it serves its own.
// They exist before the mirror is open, so that they show a wait for a cluster that is down at the start.
type mirrorMetrics struct {
	registry       *prometheus.Registry
	add            promauto.Factory // adds the prefix and the mirror's name
	waiting        *prometheus.GaugeVec
	warnings       *prometheus.CounterVec
	gaps, replaced prometheus.Counter
}

func newMirrorMetrics(name string) *mirrorMetrics {
	m := &mirrorMetrics{registry: prometheus.NewRegistry()}
	labels := prometheus.Labels{"mirror": strings.ToValidUTF8(name, "?")} // mirror.Open refuses an invalid name
	m.add = promauto.With(prometheus.WrapRegistererWithPrefix("chorale_mirror_",
		prometheus.WrapRegistererWith(labels, m.registry)))

	m.waiting = m.add.NewGaugeVec(prometheus.GaugeOpts{
		Name: "waiting", Help: "1 while the mirror waits for the nodes or a quota of this cluster.",
	}, []string{"end"})
	m.setWaiting("source", false)
	m.setWaiting("target", false)

	m.gaps = m.add.NewCounter(prometheus.CounterOpts{
		Name: "gaps_total", Help: "Gaps that --allow-gaps has accepted: messages had expired in the source.",
	})
	m.replaced = m.add.NewCounter(prometheus.CounterOpts{
		Name: "replaced_total", Help: "Gaps in topics that keep only their last messages.",
	})
	m.warnings = m.add.NewCounterVec(prometheus.CounterOpts{
		Name: "warnings_total", Help: "Omitted messages, split atomic batches, and respelled topics.",
	}, []string{"kind"})

	// Export each series from the start, so that Prometheus sees the first warning as an increase.
	kinds := []mirror.WarningKind{mirror.Omitted, mirror.Split, mirror.Respelled}
	for _, kind := range kinds {
		m.warnings.WithLabelValues(string(kind))
	}
	return m
}

func (m *mirrorMetrics) setWaiting(end string, waits bool) {
	value := 0.0
	if waits {
		value = 1
	}
	m.waiting.WithLabelValues(end).Set(value)
}

// watch adds the metrics of a mirror that is open.
func (m *mirrorMetrics) watch(instance *mirror.Mirror) {
	type status = mirror.Status
	counter := func(name, help string, value func(status) uint64) {
		m.add.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help},
			func() float64 { return float64(value(instance.Status())) })
	}
	gauge := func(name, help string, value func(status) float64) {
		m.add.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return value(instance.Status()) })
	}

	counter("messages_total", "Copies that the target has stored.", func(s status) uint64 { return s.Messages })
	counter("bytes_total", "Bytes of their payloads.", func(s status) uint64 { return s.Bytes })
	counter("skipped_total", "Messages that were left out on purpose, such as those that come from the target.",
		func(s status) uint64 { return s.Skipped })
	counter("deletions_total", "Deletions and erasures in the source. The target keeps their copies.",
		func(s status) uint64 { return s.Deletions })

	gauge("lag_seconds", "Age of the oldest message that was read, but isn't stored in the target yet.",
		func(s status) float64 { return mirrorLag(s).Seconds() })
	gauge("seq", "The source is copied up to this seq.", func(s status) float64 { return float64(s.Position.Seq()) })
	gauge("source_seq", "The newest seq that the source has reported.",
		func(s status) float64 { return float64(s.SourceSeq) })
}
