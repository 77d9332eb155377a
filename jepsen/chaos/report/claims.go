package report

import (
	"fmt"
	"slices"
	"strings"

	"chorale/jepsen/check/judge"
	"chorale/jepsen/history"
)

// This file decides whether a run has passed.
//
// That nothing has failed isn't enough, because a run that tests nothing can't fail. For example, an application that
// gets no message writes no result, and its check then finds that two empty lists are equal. So "Passed" is a list of
// claims, and the run must have evidence for each of them. Otherwise its outcome is unknown.
//
// To make "Passed" mean more, add a claim here, and to the table in jepsen/README.md. Don't add a rule elsewhere.

// claim is one of the things that "Passed" says about a run.
type claim struct {
	name string
	text string // as in the guide
	// missing says which evidence the run lacks for the claim, or returns "".
	missing func(*Run) string
	remedy  string // what the user can do about it
}

// invariantsClaim is the name of the only claim that is about the results of a run. The others are about its setup.
const invariantsClaim = "invariants"

// claims lists all that "Passed" says. Causes come before their consequences, because the headline shows the first.
var claims = []claim{
	{
		name:    "scenario",
		text:    "The tool has carried out the whole scenario.",
		missing: (*Run).unfinishedScenario,
		remedy:  "Remove the cause, and let the run go on to its end.",
	},
	{
		name:    "hooks",
		text:    "On an attached cluster, the nodes have shown the effect of each hook.",
		missing: (*Run).idleHook,
		remedy:  "Try the hook's command by hand.",
	},
	{
		name:    "programs",
		text:    "Each consumer or `--exec` that faults were meant for was hit by one.",
		missing: (*Run).unreachedProgram,
		remedy:  "Start the program directly, not through Docker, systemd or ssh, and keep it running and connected.",
	},
	{
		name: "faults",
		text: "A fault has had an effect, and so has each kind of fault that you have named, unless it is `optional`. " +
			"With `--exec`, a fault has hit the cluster or your application.",
		missing: (*Run).ineffectiveFault,
		remedy:  "Add faults, or let them come later or more often. The report says what each fault has done.",
	},
	{
		name:    "traffic",
		text:    "The cluster has acknowledged a publish before the faults ended, and a subscriber has received messages.",
		missing: (*Run).missingTraffic,
		remedy:  "Let the faults begin later, or raise --rate.",
	},
	{
		name: "input",
		text: "With `--exec`, your application has received messages after the first fault began, and messages were " +
			"still published outside the tool's subtree after its first input. " +
			"Each `--exec` that had a subscription after the first fault began has received a message since then.",
		missing: func(r *Run) string { return r.Evidence.Application.MissingInput() },
		remedy:  judge.InputRemedy,
	},
	{
		name: invariantsClaim,
		text: "Each listed invariant holds. Its evidence is complete, and it was checked on at least one publish, " +
			"delivery, output or whatever else it counts.",
		missing: (*Run).uncheckedInvariants,
		remedy:  "Each of them has its reason. If the run had nothing to check, raise --duration or --rate.",
	},
}

// Unproven is a claim of "Passed" for which a run has no evidence.
type Unproven struct {
	Claim   string `json:"claim"`
	Missing string `json:"missing"`
	Remedy  string `json:"remedy"`
}

// Judge sets r.Judgment and r.Unproven. A broken invariant fails the run even if evidence is missing.
func (r *Run) Judge() {
	r.Judgment = judge.Judge(r.Evidence)
	r.checkClaims()
}

func (r *Run) checkClaims() {
	r.Unproven = nil
	for _, c := range claims {
		if missing := c.missing(r); missing != "" {
			r.Unproven = append(r.Unproven, Unproven{Claim: c.name, Missing: missing, Remedy: c.remedy})
			r.Judgment.Outcome = judge.Worse(r.Judgment.Outcome, judge.Unknown)
		}
	}
}

// Conclusive reports whether the run has tested what its scenario asks for. If it hasn't, even an invariant that has
// passed says nothing about that scenario.
func (r *Run) Conclusive() bool {
	return !slices.ContainsFunc(r.Unproven, func(u Unproven) bool { return u.Claim != invariantsClaim })
}

// Headline returns the verdict in one sentence.
func (r *Run) Headline() string {
	switch {
	case r.Judgment.Outcome == judge.Failed:
		return "Failed: " + strings.Join(r.Judgment.With(judge.Failed), ", ")
	case len(r.Unproven) > 0:
		return "Unknown: nothing failed, but " + r.Unproven[0].Missing
	}
	return fmt.Sprintf("Passed: all %d invariants hold", len(r.Judgment.Verdicts))
}

func (r *Run) unfinishedScenario() string {
	switch {
	case r.Trouble != "":
		return "the run couldn't be carried out"
	case r.Stopped, len(r.Events) < r.Planned:
		return "the run was stopped early"
	}
	return ""
}

// idleHook demands that a hook works each time, because it may be broken for only one of the nodes. A hook is the
// user's shell command that injects a fault into an existing cluster.
func (r *Run) idleHook() string {
	for _, e := range r.Events {
		if e.IdleHook {
			return "the hook for " + e.label() + " had no effect"
		}
	}
	return ""
}

// unreachedProgram looks at each program by itself. Otherwise, a second --exec that escapes all faults would pass.
func (r *Run) unreachedProgram() string {
	for _, e := range r.Events {
		hit := func(other *Event) bool { return other.Consumer == e.Consumer && !other.NoEffect }
		if e.Consumer != "" && !slices.ContainsFunc(r.Events, hit) {
			return "no fault reached " + e.Consumer
		}
	}
	return ""
}

func (r *Run) ineffectiveFault() string {
	injected := r.Injected()
	if len(injected) == 0 {
		return "no fault had an effect"
	}

	for _, e := range r.Events {
		if injected[e.Fault] == 0 && !e.Optional {
			return "the fault " + e.Fault + " never had an effect"
		}
	}

	if _, found := r.FirstApplicationFault(); r.Evidence.Application != nil && !found {
		return "the faults hit only the tool's own clients, which the application can't notice"
	}
	return ""
}

// missingTraffic demands more than the counts of the invariants do. These include the tool's last publishes and reads,
// which come after all faults.
func (r *Run) missingTraffic() string {
	h := r.Evidence.History
	metFault := func(a history.Attempt) bool {
		endsLater := func(e *Event) bool { return !e.NoEffect && a.Answered < e.Ended }
		return a.Acknowledged() && slices.ContainsFunc(r.Events, endsLater)
	}
	if len(r.Injected()) > 0 && !slices.ContainsFunc(h.Attempts, metFault) {
		return "no publish was acknowledged before the faults ended"
	}

	subscriberReceived := func(read history.Read) bool { return !read.Final && len(read.Messages) > 0 }
	if !slices.ContainsFunc(h.Reads, subscriberReceived) {
		return "no subscriber received a message"
	}
	return ""
}

// uncheckedInvariants relies on package judge, in which an invariant passes only with a count above 0.
func (r *Run) uncheckedInvariants() string {
	if unknown := r.Judgment.With(judge.Unknown); len(unknown) > 0 {
		return "these couldn't be checked: " + strings.Join(unknown, ", ")
	}
	return ""
}
