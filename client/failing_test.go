package client

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"testing/synctest"
	"time"
)

// TestWhenAMessageBecomesADeadLetter fails once per minute, and counts the attempts up to the dead letter.
func TestWhenAMessageBecomesADeadLetter(t *testing.T) {
	const never = 0
	plain := errors.New("no")
	for name, c := range map[string]struct {
		options    ConsumeOptions
		err        error
		letter     uint64
		event      bool
		pauseAfter int
		downUntil  int // the last attempt that fails with ErrUnavailable instead
		want       int
	}{
		"defaults":            {err: plain, want: 6},
		"three attempts":      {options: ConsumeOptions{Attempts: 3}, err: plain, want: 6},
		"ten attempts":        {options: ConsumeOptions{Attempts: 10}, err: plain, want: 10},
		"two attempts":        {options: ConsumeOptions{Attempts: 2}, err: plain, want: 2},
		"one, and a time":     {options: ConsumeOptions{Attempts: 1, DeadLetterAfter: time.Minute}, err: plain, want: 2},
		"no time":             {options: ConsumeOptions{DeadLetterAfter: -1}, err: plain, want: 3},
		"no limit":            {options: ConsumeOptions{Attempts: -1}, err: plain, want: never},
		"a pause":             {err: plain, pauseAfter: 4, want: 10},
		"a nil pointer":       {err: (*url.Error)(nil), want: 6},
		"permanent":           {err: fmt.Errorf("a: %w", Permanent(Temporary(plain))), want: 1},
		"permanent, no limit": {options: ConsumeOptions{Attempts: -1}, err: Permanent(plain), want: 1},
		"permanent deletion":  {err: Permanent(plain), event: true, want: never},
		"temporary":           {err: Temporary(Permanent(plain)), want: never},
		"a letter":            {err: plain, letter: 7, want: 3},
		"a letter, permanent": {err: Permanent(plain), letter: 7, want: 1},
		"a letter, temporary": {err: Temporary(plain), letter: 7, want: never},

		"unavailable":           {err: fmt.Errorf("a: %w", ErrNotReady), want: never},
		"uncertain":             {err: errors.Join(plain, ErrUncertain), want: never},
		"unavailable, marked":   {err: Permanent(ErrUnavailable), want: 1},
		"a letter, unavailable": {err: ErrUnavailable, letter: 7, want: never},
		"a forgotten number":    {err: ErrForgotten, want: 6},
		"another timeout":       {err: context.DeadlineExceeded, want: 6},
		"after an outage":       {err: plain, downUntil: 20, want: 26},
	} {
		synctest.Test(t, func(t *testing.T) {
			c.options.DeadLetter, c.options.OnFailure = "failed", func(Input, error) {}
			run := consumption{ConsumeOptions: c.options.withDefaults(), consumer: new(Consumer)}
			in := Input{Delivery: Delivery{Topic: "a"}, Letter: c.letter}
			if c.event {
				in.Topic = ""
			}

			var failures streak
			got := never
			for in.Attempt = 1; in.Attempt < 100 && got == never; in.Attempt++ {
				err := c.err
				if in.Attempt <= c.downUntil {
					err = ErrUnavailable
				}
				if run.failed(in, err, &failures) {
					got = in.Attempt
				}
				if in.Attempt == c.pauseAfter {
					run.consumer.Pause()
					run.consumer.Resume()
				}
				time.Sleep(time.Minute)
			}
			if got != c.want {
				t.Errorf("%s: gave up at attempt %d, want %d", name, got, c.want)
			}
		})
	}
}

func TestMarksKeepTheError(t *testing.T) {
	cause := errors.New("no")
	for _, mark := range []func(error) error{Permanent, Temporary} {
		if err := mark(cause); !errors.Is(err, cause) || err.Error() != "no" || mark(nil) != nil {
			t.Errorf("got %v, and %v for nil", err, mark(nil))
		}
	}
}
