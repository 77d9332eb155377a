// Package failure classifies the errors of a node by what the caller can do next. All layers of the node wrap these
// errors, from Raft up to the replica.
package failure

import (
	"errors"
	"fmt"
)

var (
	// ErrInvalid means that the request breaks a rule. Retrying doesn't help.
	ErrInvalid = errors.New("invalid")
	// ErrUnavailable means that nothing was stored. Retry at another node, or later.
	ErrUnavailable = errors.New("unavailable")
	// ErrNotLeader wraps ErrUnavailable. Only the leader can do what was asked.
	ErrNotLeader = fmt.Errorf("%w: this node is not the leader", ErrUnavailable)
	// ErrUnknown means that the batch may be stored now, later or never. A retry with the same producer numbers
	// reveals the outcome.
	ErrUnknown = errors.New("outcome unknown")
)

// Rejection is the error of a command that was committed, but that the state machine didn't accept. It has the text of
// the state machine's error.
type Rejection struct{ Err error }

func (r Rejection) Error() string { return r.Err.Error() }
func (r Rejection) Unwrap() error { return r.Err }

// IsRejection reports whether err is or wraps a Rejection.
func IsRejection(err error) bool {
	_, ok := errors.AsType[Rejection](err)
	return ok
}
