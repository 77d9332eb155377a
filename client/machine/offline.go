package machine

import (
	"errors"
	"fmt"
	"io"
	"time"

	"chorale/client"
)

// Offline runs a state and its timers by the rules of a service, but without a cluster. Tests use it through package
// machinetest. It is not safe for concurrent use, and must not be used after an error.
type Offline[S State] struct{ replica replica[S] }

// NewOffline begins with the given state, and without timers.
func NewOffline[S State](state S) *Offline[S] { return &Offline[S]{replica[S]{state: state}} }

// State returns the state.
func (o *Offline[S]) State() S { return o.replica.state }

// Step fires the timers that are due at d.Time. It then applies the deletions if there are any, and otherwise d if it
// has a topic. It returns the outputs, or what would hold up a service.
func (o *Offline[S]) Step(d client.Delivery, deletions ...client.Deletion) ([]client.Message, error) {
	outputs, err := o.replica.step(&entry{Delivery: d, own: d.Topic == "", deletions: deletions})
	if failed, ok := errors.AsType[*obstacle](err); ok {
		return nil, fmt.Errorf("%w\n%s", failed, failed.stack)
	}
	var messages []client.Message
	for _, out := range append(outputs, o.replica.backlog...) {
		out.Input = client.InputID{}
		messages = append(messages, out.Message)
	}
	o.replica.backlog = nil
	return messages, nil
}

// NextTimer returns the earliest deadline. ok is false if no timer is set.
func (o *Offline[S]) NextTimer() (deadline time.Time, ok bool) {
	next := o.replica.timers.next()
	return time.Unix(0, next).UTC(), next != never
}

// Save writes a snapshot: the timers and the state.
func (o *Offline[S]) Save(w io.Writer) error { return o.replica.save(w) }

// Load reads a snapshot. Call it only before the first step.
func (o *Offline[S]) Load(r io.Reader) error { return o.replica.load(r) }
