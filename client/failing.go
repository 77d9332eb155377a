package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// This file decides when a message whose handler fails becomes a dead letter. A count of attempts can't tell a bad
// message from a database that is away, because both fail each time. So the handler says which it is, or time does.

const (
	defaultAttempts = 3
	// defaultDeadLetterAfter outlasts the restart or the failover of a database.
	defaultDeadLetterAfter = 5 * time.Minute
)

// Permanent marks an error of a handler as caused by the message itself, such as a payload that can't be parsed. With
// ConsumeOptions.DeadLetter, the message becomes a dead letter at once. If an error has several marks, the outermost
// one counts. Permanent(nil) is nil.
func Permanent(err error) error { return mark(err, true) }

// Temporary marks an error of a handler as one that will pass, such as a lost connection to a database. It never makes
// the message a dead letter, so the slot waits for as long as the error lasts. Temporary(nil) is nil.
//
// This package's own errors of an outage need no mark: ErrUnavailable, ErrUncertain, and the deadline of a call.
func Temporary(err error) error { return mark(err, false) }

type markedError struct {
	cause     error
	permanent bool
}

func mark(err error, permanent bool) error {
	if err == nil {
		return nil
	}
	return &markedError{cause: err, permanent: permanent}
}

// Error is the text of the cause.
func (e *markedError) Error() string { return fmt.Sprint(e.cause) }

// Unwrap returns the cause.
func (e *markedError) Unwrap() error { return e.cause }

// markOf returns the outermost mark of an error, or nil. Without one, this client's own errors of an outage count as
// Temporary.
func markOf(err error) *markedError {
	defer func() { _ = recover() }() // the program's error can be a nil pointer, whose Unwrap panics
	if m, ok := errors.AsType[*markedError](err); ok {
		return m
	}

	_, timedOut := errors.AsType[unansweredError](err)
	uncertain := errors.Is(err, ErrUncertain) && !errors.Is(err, ErrForgotten) // that one is an answer, and stays
	if timedOut || uncertain || errors.Is(err, ErrUnavailable) {
		return &markedError{cause: err}
	}
	return nil
}

// unansweredError is the context.DeadlineExceeded of a call that was waiting for the cluster. That is all a handler
// gets from a frozen node, and its database can cause the same error, so only the type tells the two apart.
type unansweredError struct{ error }

// Unwrap returns the context's error.
func (e unansweredError) Unwrap() error { return e.error }

// unanswered returns the result of a wait for the cluster, which it wraps if it is a bare timeout.
func unanswered(err error) error {
	if err == context.DeadlineExceeded {
		return unansweredError{err}
	}
	return err
}

// withDefaults fills in the options that say when to give up.
func (o ConsumeOptions) withDefaults() ConsumeOptions {
	if givesUpQuickly := 0 < o.Attempts && o.Attempts < defaultAttempts; !givesUpQuickly {
		o.DeadLetterAfter = cmp.Or(o.DeadLetterAfter, defaultDeadLetterAfter)
	}
	o.Attempts = cmp.Or(o.Attempts, defaultAttempts)
	return o
}

// streak is the failed attempts of one message. The zero value has none.
type streak struct {
	since  time.Time // the first failure, or the first after the last pause or Temporary error
	pauses uint64    // Consumer.pauses at that time
}

// failed tells the program of a failed attempt, and reports whether the input becomes a dead letter.
func (c *consumption) failed(in Input, err error, s *streak) (givesUp bool) {
	if pauses := c.consumer.pauses.Load(); s.since.IsZero() || pauses != s.pauses {
		*s = streak{since: time.Now(), pauses: pauses}
	}
	mark := markOf(err)
	givesUp = c.givesUp(in, mark, time.Since(s.since))
	if mark != nil && !mark.permanent { // or the first other error after a long outage would make a dead letter
		*s = streak{}
	}

	c.consumer.failures.Add(1)
	if c.OnFailure != nil {
		c.OnFailure(in.forProgram(), err)
		return givesUp
	}

	text := "a slot is blocked, so this partition of the group gets no more messages: fix the cause, " +
		"or use chorale groups skip"
	if givesUp {
		text = "a message becomes a dead letter, because its handler keeps failing: see chorale groups dead-letters"
	} else if c.DeadLetter != "" && in.Topic != "" && c.Attempts > 0 {
		text = "a message has failed, and is tried again"
	}
	slog.Warn(text, "group", c.Group.Name, "slot", in.Slot, "seq", in.Seq, "topic", in.Topic, "attempt", in.Attempt,
		"error", err)
	return givesUp
}

// givesUp reports whether an input that has been failing for some time becomes a dead letter. The mark can be nil.
func (c *consumption) givesUp(in Input, mark *markedError, failing time.Duration) bool {
	isRetriedLetter := in.Letter != 0
	isEvent := in.Topic == "" // a gap or a deletion can't be set aside

	switch {
	case !isRetriedLetter && (c.DeadLetter == "" || isEvent):
		return false
	case mark != nil:
		return mark.permanent
	case isRetriedLetter: // it is out of order already, and must not hold up the other letters
		return in.Attempt >= c.Attempts
	}
	return c.Attempts > 0 && in.Attempt >= c.Attempts && failing >= c.DeadLetterAfter
}
