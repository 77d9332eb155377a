package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"chorale/cmd/internal/cli"
	"chorale/internal/wait"
)

// A command that waits says why on stderr. This file serves the commands that repeat a check until it succeeds. The
// waits inside the client, for example for an election or a quota, are reported by cli.Connection.

// waitReporter prints why a command is waiting. It is silent during a short wait, and prints only changes. Its pauses
// double up to a minute, because a reason with a progress figure changes all the time, and a wait can take hours.
type waitReporter struct {
	out     io.Writer
	printed string // the last reason
	pause   time.Duration
	next    time.Time // when the current pause ends
}

// newWaitReporter returns the reporter for a wait that begins now.
func newWaitReporter(out io.Writer) *waitReporter {
	return &waitReporter{out: out, pause: cli.NoticeAfter, next: time.Now().Add(cli.NoticeAfter)}
}

func (r *waitReporter) report(why string) {
	if why == r.printed || time.Now().Before(r.next) {
		return
	}
	fmt.Fprintf(r.out, "chorale: waiting: %s\n", why)

	r.printed = why
	r.pause = min(2*r.pause, time.Minute)
	r.next = time.Now().Add(r.pause)
}

// reportIfSlow prints why the command is waiting, unless the caller calls done soon. It is for a single call to which a
// node may take long to answer.
func reportIfSlow(out io.Writer, why string) (done func()) {
	timer := time.AfterFunc(cli.NoticeAfter, func() { fmt.Fprintf(out, "chorale: waiting: %s\n", why) })
	return func() { timer.Stop() }
}

// errTimeout means that a condition didn't become true in time.
var errTimeout = errors.New("timeout")

// poll calls check every 100 ms until it returns "", or until the timeout expires. Any other result of check says what
// the command is waiting for, and poll reports it to progress.
func poll(ctx context.Context, progress io.Writer, timeout time.Duration, check func(context.Context) string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errTimeout)
	defer cancel()

	reporter := newWaitReporter(progress)
	done := wait.Until(ctx, 100*time.Millisecond, func() bool {
		why := check(ctx)
		if why != "" && ctx.Err() == nil {
			reporter.report(why)
		}
		return why == ""
	})
	if !done {
		return context.Cause(ctx)
	}
	return nil
}

// unless returns the result of a check for poll. That is the text of err, or "" if done is true, or else why.
func unless(done bool, err error, why string) string {
	switch {
	case err != nil:
		return err.Error()
	case done:
		return ""
	}
	return why
}
