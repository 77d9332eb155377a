package monitor

import (
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Experimental begins the help text of each metric that is less proven, and more likely to change.
const Experimental = "(experimental) "

// stable lists the metrics that keep their names, types and labels. docs/reference/metrics.md describes them.
// Operators build alerts and dashboards on them. A new metric is experimental until it is added here.
var stable = []string{
	// The cluster.
	"build_info", "ready", "problem", "voters_spare", "data_copies", "upgrade_pending", "raft_leader", "raft_term",
	"raft_last_index", "raft_commit_index", "raft_applied_index",

	// Publishing.
	"last_seq", "topics", "topic_limit", "publish_batches_total", "publish_bytes_total", "publish_ack_seconds",

	// Subscriptions.
	"subscriptions", "subscriptions_recovering", "delivered_messages_total", "delivery_seconds", "tip_bytes",

	// Consumer groups.
	"group_members", "group_lag_messages", "group_lag_seconds", "group_stalled_seconds", "group_blocked_slots",
	"group_stopped", "group_expires_soon", "group_expired", "groups_measure_delay_seconds",

	// Storage.
	"disk_size_bytes", "disk_free_bytes", "disk_reserve_bytes", "disk_low", "disk_sync_seconds", "data_files",
	"data_bytes", "data_missing_files", "data_missing_bytes", "data_mismatches_total", "fetch_received_bytes_total",
	"scrub_damaged_files_total", "compaction_backlog",

	// Clients.
	"connections", "access_refusals_total",
	"admission_waiting", "queue_wait_seconds_total",
	"handler_panics_total", "tls_certificate_expiry_timestamp_seconds",
}

// MarkExperimental returns the metrics of g, with the prefix Experimental on those of Chorale that aren't stable.
func MarkExperimental(g prometheus.Gatherer) prometheus.Gatherer {
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := g.Gather()
		for _, f := range families {
			if name, own := strings.CutPrefix(f.GetName(), Namespace+"_"); own && !slices.Contains(stable, name) {
				f.Help = new(Experimental + f.GetHelp())
			}
		}
		return families, err
	})
}
