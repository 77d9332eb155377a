// Package judge gives a verdict on each invariant of Chorale, from the evidence of a run. An invariant passes only if
// it was really checked: missing evidence makes it unknown.
package judge

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math"
	"slices"
	"time"

	"chorale/jepsen/check"
	"chorale/jepsen/history"
)

// Outcome is the result of a check.
type Outcome string

// The outcomes.
const (
	Passed  Outcome = "passed"
	Failed  Outcome = "failed"
	Unknown Outcome = "unknown"
)

// WorstFirst lists all outcomes.
var WorstFirst = []Outcome{Failed, Unknown, Passed}

// Worse returns the worse of two outcomes.
func Worse(a, b Outcome) Outcome {
	return WorstFirst[min(slices.Index(WorstFirst, a), slices.Index(WorstFirst, b))]
}

// Invariant is something that must hold whatever the faults are.
type Invariant struct {
	Name    string `json:"name"`
	Promise string `json:"promise"`
	Unit    string `json:"unit"` // what the check counts

	anomalies []string // findings of package check with these names break the invariant
	// judge counts what was checked, and adds findings that package check doesn't have.
	judge func(*trial, *Verdict)
}

// Verdict is the result for one invariant.
type Verdict struct {
	Invariant
	Outcome    Outcome        `json:"outcome"`
	Checked    int            `json:"checked"`
	Findings   []history.Note `json:"findings,omitempty"`    // At is 0 if it isn't known
	WhyUnknown string         `json:"why_unknown,omitempty"` // why the invariant couldn't be checked completely
}

// maxFindings limits the findings of one verdict.
const maxFindings = 10

// add adds a finding, unless it repeats an earlier one.
func (v *Verdict) add(at time.Duration, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if len(v.Findings) < maxFindings && !slices.ContainsFunc(v.Findings, func(f history.Note) bool {
		return f.Text == text
	}) {
		v.Findings = append(v.Findings, history.Note{At: at, Text: text})
	}
}

// Digest describes what a node delivered when the run had ended.
type Digest struct {
	Node     string `json:"node"`
	Complete bool   `json:"complete"` // the reader came to the end of the stream
	Messages int    `json:"messages"`
	SHA256   string `json:"sha256"`

	stream []history.Message
	end    uint64 // the reader's last position
}

// Judgment is the result of a run.
type Judgment struct {
	Outcome  Outcome   `json:"outcome"` // the worst of all verdicts
	Verdicts []Verdict `json:"verdicts"`
	Digests  []Digest  `json:"digests"`

	stream []history.Message
}

// Stream returns the longest complete stream that a node delivered after the run, or nil.
func (j Judgment) Stream() []history.Message { return j.stream }

// With returns the names of the invariants that have the given outcome.
func (j Judgment) With(o Outcome) (names []string) {
	for _, v := range j.Verdicts {
		if v.Outcome == o {
			names = append(names, v.Name)
		}
	}
	return names
}

// Sorted returns the verdicts, worst outcome first. Among the failed ones, the earliest finding comes first, because it
// often explains the others.
func (j Judgment) Sorted() []Verdict {
	first := func(v Verdict) time.Duration {
		if len(v.Findings) == 0 || v.Findings[0].At == 0 {
			return math.MaxInt64
		}
		return v.Findings[0].At
	}
	return slices.SortedStableFunc(slices.Values(j.Verdicts), func(a, b Verdict) int {
		return cmp.Or(slices.Index(WorstFirst, a.Outcome)-slices.Index(WorstFirst, b.Outcome),
			cmp.Compare(first(a), first(b)))
	})
}

// trial holds the evidence, plus derived data that the checks of several invariants share.
type trial struct {
	Evidence
	digests []Digest
	final   *Digest       // the longest complete stream, or nil
	expiry  *check.Expiry // nil without final
	placed  *check.Placed // nil without final
}

const noStream = "no node delivered the whole stream after the run"

// Judge checks all invariants.
func Judge(e Evidence) Judgment {
	t := &trial{Evidence: e, digests: digests(e)}
	found := t.replay()
	out := Judgment{Outcome: Passed, Digests: t.digests}
	if t.final != nil {
		out.stream = t.final.stream
	}

	invariants := Invariants
	if e.Application != nil {
		invariants = WithApplication()
	}

	for _, inv := range slices.Concat(invariants, e.Soak.invariants()) {
		v := Verdict{Invariant: inv, Outcome: Passed}
		// An attached cluster existed before the run, so the tool doesn't control its processes, retention or backups.
		needsOwnCluster := e.Attached && slices.Contains(ownOnly, inv.Name)
		lacksConsumers := e.History.Work == nil && slices.Contains(ofConsumers, inv.Name)
		wrongClockAtOnce := inv.Name == "moments" && e.History.WrongClock != nil && len(e.History.Boundaries) == 0
		if needsOwnCluster || lacksConsumers || wrongClockAtOnce {
			continue
		}

		switch {
		case len(inv.anomalies) > 0 && t.final == nil:
			v.WhyUnknown = noStream
		case len(inv.anomalies) > 0 && t.expiry.Incomplete:
			v.WhyUnknown = "retention has deleted a message whose seq no client knows"
		default:
			inv.judge(t, &v)
		}

		for _, f := range found {
			if slices.Contains(inv.anomalies, f.Check) {
				v.add(0, "%v", f)
			}
		}
		for _, b := range e.Breaches {
			if b.Invariant == inv.Name {
				v.add(b.At, "%s", b.Text)
			}
		}

		if v.Checked == 0 && v.WhyUnknown == "" {
			if e.Attached && inv.Name == "files" && len(v.Findings) == 0 {
				continue // with files of the usual size, a short run on a young cluster builds none
			}
			v.WhyUnknown = "the run had no " + inv.Unit
		}

		switch {
		case len(v.Findings) > 0:
			v.Outcome = Failed
		case v.WhyUnknown != "":
			v.Outcome = Unknown
		}

		out.Verdicts = append(out.Verdicts, v)
		out.Outcome = Worse(out.Outcome, v.Outcome)
	}
	return out
}

// digests collects the final reads of each node.
func digests(e Evidence) (out []Digest) {
	for _, n := range e.Nodes {
		d := Digest{Node: n.Name}
		for _, r := range e.History.Reads {
			if r.Final && r.Node == n.Name {
				d.stream = append(d.stream, r.Messages...)
				d.Complete = r.Ended
				d.end = r.To
			}
		}

		h := sha256.New()
		for _, m := range d.stream {
			fmt.Fprintf(h, "%d %d %d %q %q\n", m.Seq, m.Prev, m.Time, m.Topic, m.Body)
		}
		d.Messages = len(d.stream)
		d.SHA256 = fmt.Sprintf("%x", h.Sum(nil))
		out = append(out, d)
	}
	return out
}

// replay compares the history with the longest complete stream.
func (t *trial) replay() []check.Finding {
	for i, d := range t.digests {
		if d.Complete && (t.final == nil || d.Messages > t.final.Messages) {
			t.final = &t.digests[i]
		}
	}
	if t.final == nil {
		return nil
	}

	// The checkers need every message. So put back those that retention has removed, from what the clients saw.
	t.expiry = check.Undelete(t.History, t.final.stream, t.final.end)
	if t.expiry.Incomplete {
		return nil
	}

	stream := t.expiry.Stream
	t.placed, _ = check.Place(t.History, stream)
	if !t.Attached && t.Application == nil {
		return append(check.All(t.History, stream), check.Kept(t.expiry)...)
	}

	// A reader's position also advances over the messages of other clients, so it can be after the last message of the
	// run. Cap the positions at that message.
	h, end := *t.History, uint64(0)
	if len(stream) > 0 {
		end = stream[len(stream)-1].Seq
	}
	h.Reads = slices.Clone(h.Reads)
	for i := range h.Reads {
		r := &h.Reads[i]
		r.After, r.To, r.Latest = min(r.After, end), min(r.To, end), min(r.Latest, end)
	}
	return append(check.Subtree(&h, stream), check.Kept(t.expiry)...)
}
