package client

import (
	"cmp"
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

// markOf returns the outermost mark of an error, or nil.
func markOf(err error) (m *markedError) {
	defer func() { _ = recover() }() // the program's error can be a nil pointer, whose Unwrap panics
	m, _ = errors.AsType[*markedError](err)
	return m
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
	since  time.Time // the first failure, or the first after the last pause
	pauses uint64    // Consumer.pauses at that time
}

// failed tells the program of a failed attempt, and reports whether the input becomes a dead letter.
func (c *consumption) failed(in Input, err error, s *streak) (givesUp bool) {
	if pauses := c.consumer.pauses.Load(); s.since.IsZero() || pauses != s.pauses {
		*s = streak{since: time.Now(), pauses: pauses}
	}
	givesUp = c.givesUp(in, markOf(err), time.Since(s.since))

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
