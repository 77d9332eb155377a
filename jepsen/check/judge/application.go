package judge

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// With --exec, chorale-chaos runs the user's own commands during the faults, and then the user's own check. This file
// turns the exit status of that check into a verdict.

// Application is what the user's own application did in a run.
type Application struct {
	Commands []Command `json:"commands"` // without the check
	Check    Command   `json:"check"`
	// Topics is how many topics outside the tool's subtree have got messages since the application had its first
	// input. On an attached cluster, other clients may have published them.
	Topics int `json:"topics"`
	// Inputs is how many messages the commands of --exec have received since the first fault began, at least.
	Inputs int `json:"inputs"`
}

// InputRemedy tells the user what to do about the result of MissingInput.
const InputRemedy = "Let --load publish to the topics that each --exec subscribes to, until the faults end. " +
	"'chorale-chaos help application' says which subscriptions the tool can see."

// MissingInput says why the application may have had nothing to do, or returns "". a may be nil.
func (a *Application) MissingInput() string {
	switch {
	case a == nil:
		return ""
	case a.Inputs == 0:
		return "the application wasn't seen to receive new messages"
	case a.Topics == 0: // a subscriber of ** receives the tool's messages, but its check ignores them
		return "nothing was published for the application"
	}

	// A command without a subscription may be a publisher, or the standby of a consumer group.
	for _, c := range a.Commands {
		if c.Subscribed && c.Received == 0 {
			return c.Name + " has subscribed, but wasn't seen to receive new messages"
		}
	}
	return ""
}

// Command is what one command of an application did.
type Command struct {
	Name   string `json:"name"`
	Line   string `json:"line"`
	Starts int    `json:"starts"`
	Ran    bool   `json:"ran"`            // at least once, it didn't end right after its start
	Exit   string `json:"exit,omitempty"` // how it last ended by itself, if it ever did
	Output string `json:"output"`         // the end of what it has printed

	// These two are known only for the commands of --exec, and count from the first fault. Received is a lower bound.
	Subscribed bool `json:"subscribed,omitempty"`
	Received   int  `json:"received,omitempty"`

	Phases []Phase `json:"phases,omitempty"` // oldest first
}

// Phase is a time in which the state of a command didn't change.
type Phase struct {
	State ProgramState  `json:"state"`
	Began time.Duration `json:"began"`
	Ended time.Duration `json:"ended"`
}

// ProgramState is the state of a command's process.
type ProgramState string

// The states of a command.
const (
	Running      ProgramState = "running"
	Paused       ProgramState = "paused"
	Disconnected ProgramState = "disconnected"
	Down         ProgramState = "down"
)

// Success is the Exit of a command that has succeeded.
const Success = "exit status 0"

// OfApplication is the invariant of a run with an application.
var OfApplication = Invariant{"application", "Your own check passes, if you use --exec.", "inputs", nil, application}

// WithApplication returns the invariants of a run in which an application takes the place of the tool's consumers.
func WithApplication() []Invariant {
	list := slices.DeleteFunc(slices.Clone(Invariants), func(i Invariant) bool {
		return slices.Contains(ofConsumers, i.Name)
	})
	return append(list, OfApplication)
}

// application judges the user's check. A run that says nothing about the application is unknown instead of failed.
func application(t *trial, v *Verdict) {
	a := t.Application
	v.Checked = a.Inputs

	for _, c := range a.Commands {
		if !c.Ran && c.Exit != "" { // the check would only describe the consequences
			v.WhyUnknown = fmt.Sprintf("%s ended right after its start, with %s", c.Name, c.ending())
			return
		}
	}

	switch {
	case a.Check.Exit == "":
		v.WhyUnknown = "the check didn't end in time: raise --settle if it needs longer"
	case a.Check.Exit == "exit status 126", a.Check.Exit == "exit status 127":
		v.WhyUnknown = "the shell couldn't run the check: " + a.Check.ending()
	case a.Check.Exit != Success:
		v.add(0, "the check failed with %s", a.Check.ending())
	default:
		v.WhyUnknown = a.MissingInput()
	}
}

// ending returns the exit status and the last line of the output.
func (c Command) ending() string {
	if c.Output == "" {
		return c.Exit
	}
	return c.Exit + ": " + c.Output[strings.LastIndex(c.Output, "\n")+1:]
}
