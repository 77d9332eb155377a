package lag

import (
	"time"

	"chorale/node/groups"
	"chorale/node/monitor"

	"github.com/prometheus/client_golang/prometheus"
)

// This file turns the leader's last measurements of consumer groups into metrics. A scrape measures nothing itself.
//
// Only some groups get their name as a label. That bounds the number of series, and hides the names that the scraping
// token may not see. The others still count under "*", so that an alert misses no group.

const (
	// namedGroups is how many groups have their own series in one scrape.
	namedGroups = 200
	// otherGroups is the label that stands for all other groups. No group can have this name.
	otherGroups = "*"
)

type groupMetric struct {
	desc  *prometheus.Desc
	adds  bool // the value of several groups is their sum, not their maximum
	value func(Report) float64
}

func perGroup(name, help string, adds bool, value func(Report) float64) groupMetric {
	combined := "maximum"
	if adds {
		combined = "sum"
	}
	help += ` The group "*" has the ` + combined + " of the groups that aren't named."
	return groupMetric{prometheus.NewDesc(monitor.Namespace+"_group_"+name, help, []string{"group"}, nil), adds, value}
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

var groupMetrics = []groupMetric{
	perGroup("members", "Members of a consumer group.", true,
		func(r Report) float64 { return float64(len(r.Group.Members)) }),
	perGroup("lag_messages", "Messages that a consumer group hasn't handled. A large number can be an estimate.", true,
		func(r Report) float64 { return float64(r.Lag.Messages.Estimate) }),
	perGroup("lag_seconds", "Age of the oldest message that a consumer group hasn't handled; 0 if there is none.", false,
		func(r Report) float64 { return r.Lag.Age.Seconds() }),
	perGroup("stalled_seconds",
		"How long a slot of a consumer group has had unhandled messages without progress; 0 if the group has no members.",
		false, func(r Report) float64 { return r.Lag.Stalled.Seconds() * float64(min(len(r.Group.Members), 1)) }),
	perGroup("blocked_slots", "Slots of a consumer group that wait at a failing message or a gap.", true,
		func(r Report) float64 { return float64(r.Blocked) }),
	perGroup("stopped", "1 if a consumer group has unhandled messages, but no members.", true,
		func(r Report) float64 {
			return oneIf(r.Lag.Messages.High > 0 && len(r.Group.Members) == 0)
		}),
	perGroup("dead_letters", "Messages on which a consumer group has given up, and that weren't retried or dropped.", true,
		func(r Report) float64 { return float64(r.Letters.Waiting) }),
	perGroup("expires_soon",
		"1 if the unhandled messages of a consumer group have used three quarters of a retention limit.", true,
		func(r Report) float64 { return oneIf(r.Lag.Soon) }),
	perGroup("expired", "1 if retention has deleted messages that a consumer group hasn't handled.", true,
		func(r Report) float64 { return oneIf(r.Lag.Loss == CertainLoss) }),
}

var (
	groupsDesc = prometheus.NewDesc(monitor.Namespace+"_groups",
		"Consumer groups in the cluster. Only the leader reports them.", nil, nil)
	groupDelayDesc = prometheus.NewDesc(monitor.Namespace+"_groups_measure_delay_seconds",
		"Age of the oldest measurement in the metrics of consumer groups.", nil, nil)
)

// Collector returns the metrics of the groups. It names the most urgent groups for which visible returns true, and
// combines the others. It has no metrics unless the node leads.
func Collector(w *Watch, visible func(groups.Group) bool) prometheus.Collector {
	return groupCollector{w, visible}
}

type groupCollector struct {
	watch   *Watch
	visible func(groups.Group) bool
}

// Describe implements prometheus.Collector.
func (groupCollector) Describe(out chan<- *prometheus.Desc) {
	out <- groupsDesc
	out <- groupDelayDesc
	for _, m := range groupMetrics {
		out <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c groupCollector) Collect(out chan<- prometheus.Metric) {
	if !c.watch.Leads() {
		return
	}

	reports := c.watch.Reports()
	var delay time.Duration
	named := 0
	others := make([]float64, len(groupMetrics))
	now := time.Now()
	for _, r := range reports {
		if delay = max(delay, now.Sub(r.Measured)); !r.Known { // the group still waits for its first measurement
			continue
		}

		own := named < namedGroups && c.visible(*r.Group)
		if own {
			named++
		}
		for i, m := range groupMetrics {
			switch v := m.value(r); {
			case own:
				out <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, v, r.Group.Name)
			case m.adds:
				others[i] += v
			default:
				others[i] = max(others[i], v)
			}
		}
	}

	for i, m := range groupMetrics {
		out <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, others[i], otherGroups)
	}
	out <- prometheus.MustNewConstMetric(groupsDesc, prometheus.GaugeValue, float64(len(reports)))
	out <- prometheus.MustNewConstMetric(groupDelayDesc, prometheus.GaugeValue, delay.Seconds())
}
