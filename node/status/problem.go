package status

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

// Severity says how urgent a problem is. The values appear in the API.
type Severity string

// The severities of problems.
const (
	Critical Severity = "critical" // clients are affected, or data is at risk
	Warning  Severity = "warning"  // an operator must act, but not at once
	Note     Severity = "note"     // it is intended, or ends by itself; no alert fires
)

// Kind names a class of problems for programs. The values appear in the API, and in docs/how-to/monitoring.md.
type Kind string

// The kinds of problems.
const (
	KindRefused     Kind = "refused"
	KindEmptyVoter  Kind = "empty_voter"
	KindClockWrong  Kind = "clock_wrong"
	KindObjectStore Kind = "object_store"
)
