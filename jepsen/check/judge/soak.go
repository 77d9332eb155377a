package judge

import (
	"fmt"
	"slices"
	"time"

	"chorale/jepsen/history"
)

// MinSoak is the shortest soak that can pass. In a shorter one, buffers are still filling, and the alerts that wait
// for 15 minutes can't fire.
const MinSoak = 20 * time.Minute

// minSamples is how many samples each quarter of a soak needs.
const minSamples = 20

// Soak is what was observed after the faults, while the traffic went on.
type Soak struct {
	Began time.Duration `json:"began"`
	Ended time.Duration `json:"ended"`
	Usage []Usage       `json:"usage"`
	// Restarted means that a node got a new process, which frees whatever the old one has leaked.
	Restarted bool    `json:"restarted"`
	Alerts    *Alerts `json:"alerts,omitempty"` // nil if the run had no alert rules
}

// Usage is a sample of all resources.
type Usage struct {
	At     time.Duration        `json:"at"`
	Values map[Resource]float64 `json:"values"`
}

// Alerts is what Prometheus has reported.
type Alerts struct {
	Rules    int             `json:"rules"`
	Polls    []time.Duration `json:"polls"`    // when it was scraping all nodes and evaluating all rules
	Problems []history.Note  `json:"problems"` // alerts that fired, and rules that couldn't be evaluated
}

// Resource is something that a process can leak.
type Resource string

// The resources of the nodes are sums over the cluster, so they stay the same when a client or the leadership moves.
// The stream grows during a soak, so they leave out its data files and the cache for them.
const (
	Heap             Resource = "live heap, MiB"
	OffHeap          Resource = "off heap, MiB" // resident memory outside the Go heap
	Goroutines       Resource = "goroutines"
	Sockets          Resource = "sockets"
	OpenFiles        Resource = "open files"
	DiskFiles        Resource = "files on disk"
	MetricSeries     Resource = "metric series"
	ClientGoroutines Resource = "client goroutines"
	ClientFiles      Resource = "client files" // open ones, including sockets

	// Messages is the sum of the nodes' last seqs. It isn't judged; see outcomeBytes.
	Messages Resource = "messages"
	// Nodes is the number of nodes in the sample. It isn't judged either.
	Nodes Resource = "nodes"
)

// A resource may grow by allowedShare of its level, plus its margin.
const allowedShare = 0.05

// The heap may also grow by outcomeBytes for each new message. A node remembers the outcomes of publishes, to answer
// retries. That memory ends at maxOutcomeMiB per node, so a long soak finds even a small leak per message.
const (
	outcomeBytes  = 64
	maxOutcomeMiB = 64 // raftfsm.MaxOutcomeBytes
)

var margins = []struct {
	resource Resource
	margin   float64
}{
	{Heap, 12},
	{OffHeap, 24},
	{Goroutines, 20},
	{Sockets, 10},
	{OpenFiles, 10},
	{DiskFiles, 20},
	{MetricSeries, 60},
	{ClientGoroutines, 20},
	{ClientFiles, 10},
}

// The invariants of a run with a soak.
var (
	OfLeaks  = Invariant{"leaks", "Memory, goroutines, files and sockets don't grow during --soak.", "samples", nil, leaks}
	OfAlerts = Invariant{"alerts", "No rule of --alerts fires during --soak.", "rules", nil, alerts}
)

// invariants returns the invariants that a soak adds to its run. s may be nil.
func (s *Soak) invariants() []Invariant {
	switch {
	case s == nil:
		return nil
	case s.Alerts == nil:
		return []Invariant{OfLeaks}
	}
	return []Invariant{OfLeaks, OfAlerts}
}

// Trend says how a resource has developed during a soak.
type Trend struct {
	Resource Resource   `json:"resource"`
	Medians  [4]float64 `json:"medians"` // of each quarter
	Limit    float64    `json:"limit"`   // for the last median
}

// Trends returns the trend of each resource, or nil if s is nil or a quarter has no samples.
//
// Medians ignore the spikes that merges, snapshots and recoveries cause. The limit comes from the higher one of the
// first two quarters, because buffers may still be filling in the first.
func (s *Soak) Trends() (trends []Trend) {
	if s == nil {
		return nil
	}

	messages, ok := s.medians(Messages)
	if !ok {
		return nil
	}

	nodes, _ := s.medians(Nodes)
	outcomeMiB := min((messages[3]-messages[1])*outcomeBytes/(1<<20), nodes[3]*maxOutcomeMiB)

	for _, m := range margins {
		medians, _ := s.medians(m.resource) // each sample has all resources
		level := max(medians[0], medians[1])
		limit := level + max(level, 0)*allowedShare + m.margin
		if m.resource == Heap {
			limit += outcomeMiB
		}
		trends = append(trends, Trend{Resource: m.resource, Medians: medians, Limit: limit})
	}
	return trends
}

// medians returns the median of each quarter, or false if a quarter has no samples.
func (s *Soak) medians(r Resource) (medians [4]float64, ok bool) {
	var quarters [4][]float64
	for _, u := range s.Usage {
		i := s.quarter(u.At)
		quarters[i] = append(quarters[i], u.Values[r])
	}

	for i, values := range quarters {
		if len(values) == 0 {
			return medians, false
		}
		slices.Sort(values)
		medians[i] = values[len(values)/2]
	}
	return medians, true
}

// quarter returns the quarter of the soak that has the given time, from 0 to 3.
func (s *Soak) quarter(at time.Duration) int {
	return min(int(4*(at-s.Began)/(s.Ended-s.Began)), 3)
}

// whyUnknown says why samples from these times aren't enough for a verdict. It returns "" if they are.
func (s *Soak) whyUnknown(times []time.Duration) string {
	if length := s.Ended - s.Began; length < MinSoak {
		return fmt.Sprintf("a soak of %v is too short to judge: use --soak %.0fm or more",
			length.Truncate(time.Second), MinSoak.Minutes())
	}

	var counts [4]int
	for _, at := range times {
		counts[s.quarter(at)]++
	}
	if fewest := slices.Min(counts[:]); fewest < minSamples {
		return fmt.Sprintf("a quarter of the soak has only %d of the %d samples that it needs", fewest, minSamples)
	}
	return ""
}

func leaks(t *trial, v *Verdict) {
	var times []time.Duration
	for _, u := range t.Soak.Usage {
		times = append(times, u.At)
	}
	v.Checked = len(times)

	v.WhyUnknown = t.Soak.whyUnknown(times)
	if t.Soak.Restarted {
		v.WhyUnknown = "a node has restarted during the soak, which hides its leaks"
	}
	if v.WhyUnknown != "" {
		return
	}

	for _, trend := range t.Soak.Trends() {
		if trend.Medians[3] > trend.Limit {
			v.add(0, "%s: the medians of the four quarters are %.0f, but the limit for the last is %.0f",
				trend.Resource, trend.Medians, trend.Limit)
		}
	}
}

func alerts(t *trial, v *Verdict) {
	a := t.Soak.Alerts
	v.Checked = a.Rules
	v.WhyUnknown = t.Soak.whyUnknown(a.Polls)

	for _, p := range a.Problems {
		v.add(p.At, "%s", p.Text)
	}
}
