package main

import (
	"errors"
	"fmt"
	"io"

	"chorale/client"

	"github.com/spf13/cobra"
)

// This file tells the user about messages that a read can't deliver: retention has expired or replaced them (a gap),
// or their topics were deleted. It writes only to stderr, so that piped data stays as it is.

// mostReports is how many lines of one kind a command prints about the past.
const mostReports = 10

func addStopFlag(cmd *cobra.Command, stop *bool) {
	cmd.Flags().BoolVar(stop, "stop-at-deleted", false, "fail if requested messages were removed by chorale delete")
}

// adviseGaps gives a *client.GapError the advice for the command line.
func adviseGaps(err error) error {
	gap, ok := errors.AsType[*client.GapError](err)
	switch {
	case !ok:
		return err
	case gap.Cause == client.CauseDeleted:
		return fmt.Errorf("stopped: %v; to continue without them, leave out --stop-at-deleted", gap.Gap)
	}
	return fmt.Errorf("stopped: %v; to continue without them, add --allow-gaps", gap.Gap)
}

// printDeleted returns a function that prints a line for each deletion. An inexact deletion doesn't name its topics,
// so such lines look alike: it prints each only once, and at most mostReports.
func printDeleted(w io.Writer) func(client.Deletion) {
	inexact := map[string]bool{}
	return func(d client.Deletion) {
		if !d.Exact {
			if inexact[d.String()] || len(inexact) > mostReports { // erased dead letters have an event of their own
				return
			}
			inexact[d.String()] = true
		}

		if d.Exact || len(inexact) <= mostReports {
			fmt.Fprintln(w, "chorale:", d)
		} else {
			fmt.Fprintln(w,
				"chorale: more topics were deleted, but can't be listed, because the cluster no longer knows their names")
		}
	}
}

// printExpired returns a function that prints a line for each gap of expired messages, up to mostReports.
func printExpired(w io.Writer) func(client.Gap) {
	topics := 0
	return func(e client.Gap) {
		switch topics++; {
		case topics <= mostReports:
			fmt.Fprintln(w, "chorale:", e)
		case topics == mostReports+1:
			fmt.Fprintln(w, "chorale: more gaps (ranges of missing messages) follow, and are not listed")
		}
	}
}

// lostValues reports the topics whose last message as of a moment has expired or was replaced. The commands get and
// diff use it to print all other topics first, and fail only at the end.
type lostValues struct {
	w                 io.Writer
	expired, replaced int
}

func (l *lostValues) none() bool { return l.expired+l.replaced == 0 }

// report prints a line for each of the first gaps with each cause.
func (l *lostValues) report(e client.Gap) {
	count, what := &l.expired, "has expired"
	if e.Cause == client.CauseReplaced {
		count, what = &l.replaced, "was replaced by a newer one"
	}

	switch *count++; {
	case *count == mostReports+1:
		fmt.Fprintln(l.w, "chorale: more such topics follow, and are not listed")
	case *count > mostReports:
	// The gap names no single topic, and may be a false alarm.
	case !e.Certain:
		fmt.Fprintf(l.w, "chorale: %s: messages up to seq %d are no longer kept, so topics may be missing\n",
			e.Filter, e.Last)
	default:
		fmt.Fprintf(l.w, "chorale: %s: its last message as of that moment %s\n", e.Filter, what)
	}
}

// check returns an error if values have expired, unless that is allowed. Replaced values are no error, because a policy
// with --keep-last drops them all the time.
func (l *lostValues) check(allowed bool) error {
	if l.expired == 0 || allowed {
		return nil
	}
	return errors.New("the answer is incomplete, because messages have expired: " +
		"choose a later moment, or add --allow-gaps to accept it")
}
