package status

import (
	"cmp"
	"slices"
	"strings"
)

// Problem is something that is wrong now. One list of problems feeds the log, chorale status, the console, the metric
// chorale_problem and its alerts.
type Problem struct {
	Kind     Kind
	Severity Severity
	// Summary says what is wrong in a few words, and names the node unless the whole cluster is affected. It identifies
	// the problem across nodes and over time, so it has no figures that change.
	Summary string
	// Text says why, and what to do next. Like an error, it starts in lower case and ends without a period.
	Text string
}

func (p Problem) String() string { return p.Summary + ": " + p.Text }

// Refused returns the problem of a node that runs, but takes no part in its cluster.
func Refused(node, why string) Problem {
	return Problem{KindRefused, Critical, node + " is refused", why}
}

// AddressAdvice says what to check if a running node doesn't answer the leader. The address is the one that the leader
// dials, or "" if it knows none.
func AddressAdvice(address string) string {
	if address == "" {
		return "check its --advertise, --gossip-addr and --join, because the leader doesn't know its address"
	}
	return "check its --advertise and --api-addr, and the firewall, because the leader dials it at " + address
}

const emptyPrefix = "empty data directory on "

// EmptySummary returns the summary of a problem of KindEmptyVoter: these voters run, but have lost their data.
// ExplainsSilence reads the names back from it.
func EmptySummary(nodes []string) string { return emptyPrefix + strings.Join(nodes, ", ") }

// ExplainsSilence reports whether p says why a node runs, but doesn't answer the leader. The status then leaves out
// KindMemberDown for that node, whose advice to start it would be wrong.
func (p Problem) ExplainsSilence(node string) bool {
	if p.Kind == KindEmptyVoter {
		return slices.Contains(strings.Split(strings.TrimPrefix(p.Summary, emptyPrefix), ", "), node)
	}
	return p == Refused(node, p.Text)
}

// Severity says how urgent a problem is. The values appear in the API.
type Severity string

// The severities of problems.
const (
	Critical Severity = "critical" // clients are affected, or data is at risk
	Warning  Severity = "warning"  // an operator must act, but not at once
	Note     Severity = "note"     // it is intended, or ends by itself; no alert fires
)

// Compare orders severities, the worst first.
func (s Severity) Compare(other Severity) int {
	order := []Severity{Critical, Warning, Note}
	return cmp.Compare(slices.Index(order, s), slices.Index(order, other))
}

// Kind names a class of problems for programs. The values appear in the API, and in docs/reference/metrics.md.
type Kind string

// The kinds of write stalls: problems that stop publishing. Their prefix selects the alert.
const (
	KindWriteStallDiskFull   Kind = "write_stall_disk_full"
	KindWriteStallFiles      Kind = "write_stall_files"
	KindWriteStallCompaction Kind = "write_stall_compaction"
	KindWriteStallNoProgress Kind = "write_stall_no_progress"
)

// The other kinds of problems.
const (
	KindNoMajority       Kind = "no_majority"
	KindNoSpareVoter     Kind = "no_spare_voter"
	KindNoSpareCopy      Kind = "no_spare_copy"
	KindSingleVoter      Kind = "single_voter"
	KindMemberDown       Kind = "member_down"
	KindEmptyVoter       Kind = "empty_voter"
	KindCompactionBehind Kind = "compaction_behind"
	KindMergesWait       Kind = "merges_wait"
	KindTopicLimit       Kind = "topic_limit"
	KindStateLimit       Kind = "state_limit"

	KindNotReady       Kind = "not_ready"
	KindDiskFull       Kind = "disk_full"
	KindDiskSlow       Kind = "disk_slow"
	KindDeliveryLate   Kind = "delivery_late"
	KindLowMemory      Kind = "low_memory"
	KindFilesMissing   Kind = "files_missing"
	KindCopyNotGaining Kind = "copy_not_gaining"
	KindFilesDamaged   Kind = "files_damaged"
	KindRefused        Kind = "refused"
	KindOldData        Kind = "old_data"
	KindClockWrong     Kind = "clock_wrong"
	KindObjectStore    Kind = "object_store"

	KindTokensUnenforced Kind = "tokens_unenforced"

	// These problems name topics, so only the status has them, and only for callers with a right to those topics.
	KindPolicyConflict  Kind = "policy_conflict"
	KindUncomposedNames Kind = "uncomposed_names"
)
