package delivery

import (
	"errors"
	"fmt"

	"chorale/api"
	"chorale/internal/verify"
	"chorale/node/delivery/where"
)

// This file has the errors with which reads end. They have their own types, so that package service can translate each
// into an error of the API.

// ErrEnough ends a read early, if the function that takes the responses returns it.
// It is no failure: a caller that wants one answer uses it to stop a subscription.
var ErrEnough = errors.New("no more frames are needed")

// UnlessEnough returns nil for ErrEnough, and other errors as they are.
func UnlessEnough(err error) error {
	if errors.Is(err, ErrEnough) {
		return nil
	}
	return err
}

// GapError ends a read that has reached a gap which its request doesn't allow.
type GapError struct{ Gap verify.Expired }

func (e *GapError) Error() string {
	advice := "set allow_gaps=true"
	if e.Gap.Cause == verify.CauseDeleted {
		advice = "leave out stop_at_deleted"
	}
	return e.Gap.String() + "; to continue without them, " + advice
}

// VersionError refuses a Load after a version that the topic doesn't have.
// A topic's version is the seq of its last message. Load returns the messages after the version that the caller has.
type VersionError struct {
	Topic   string
	Version uint64
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("topic %q has no version %d; it may have expired or been deleted: load it from the beginning",
		e.Topic, e.Version)
}

// DamageError ends a read whose messages don't pass verification.
// The node has read wrong data, so the client should continue on another node.
type DamageError struct{ Text string }

func (e *DamageError) Error() string { return e.Text }

// NoMessageError says that Get has found no message. Gap is nil unless retention may have removed one.
type NoMessageError struct {
	Text string
	Gap  *verify.Expired
}

func (e *NoMessageError) Error() string { return e.Text }

// WhereError refuses the predicate of a search.
type WhereError struct{ Reason string }

func (e *WhereError) Error() string { return "invalid: " + e.Reason }

// SearchError ends a search at a message that its predicate can't judge, or whose test takes too much work.
// Skipping that message could silently hide a match.
type SearchError struct {
	Seq   uint64
	Topic string
	Err   error // wraps where.ErrUndecided or where.ErrTooCostly
}

func (e *SearchError) Error() string {
	advice := "change the condition, or set where_errors (--where-errors) to skip or match"
	if errors.Is(e.Err, where.ErrTooCostly) {
		advice = "use fewer loops and shorter patterns, or test size(payload) first"
	}
	return fmt.Sprintf("seq %d of %q: %v: %s", e.Seq, e.Topic, e.Err, advice)
}

// Reason returns the error's code in the API.
func (e *SearchError) Reason() string {
	if errors.Is(e.Err, where.ErrTooCostly) {
		return api.ReasonTooCostly
	}
	return api.ReasonWhereFailed
}

func (e *SearchError) Unwrap() error { return e.Err }

// wrongData returns the error for messages that have failed a check on this node.
func wrongData(reason string) error {
	return &DamageError{"this node read wrong data: " + reason + "; resume on another node"}
}
