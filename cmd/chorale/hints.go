package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"chorale/client"
	"chorale/internal/human"
	"chorale/internal/topic"
)

// A mistyped filter is usually valid, and just matches nothing. The hints in this file explain such an empty result,
// and suggest what the user may have meant. They never make a command fail.

const filterSyntax = "Levels are separated by /, * is any one level, ** everything below"

// meant translates a name whose levels are separated by dots, as in NATS. It returns "" if there is nothing to suggest.
func meant(name string) string {
	levels := strings.Split(name, ".")
	if len(levels) == 1 || strings.Contains(name, "/") || slices.Contains(levels, "") {
		return ""
	}
	return strings.Join(levels, "/")
}

// hintWait limits how long a hint delays a command. Listing topics needs a leader, but a read with --stale doesn't.
const hintWait = 3 * time.Second

// hintFilters prints which filters match no topic. That is not an error, because topics can appear later.
func hintFilters(ctx context.Context, c *client.Client, w io.Writer, filters []string) {
	ctx, cancel := context.WithTimeout(ctx, hintWait)
	defer cancel()

	for _, f := range filters {
		if f == "**" || exists(ctx, c, f) {
			continue
		}
		hint := ""
		if m := meant(f); m != "" {
			hint = fmt.Sprintf("; did you mean %s? %s", human.Quote(m), filterSyntax)
		} else if advice := spellingAdvice(ctx, c, f); advice != "" {
			hint = "; " + advice
		} else if !strings.HasSuffix(f, "**") && surelyExists(ctx, c, f+"/**") {
			hint = fmt.Sprintf("; to include the topics below it, write %s", human.Quote(f+"/**"))
		}
		fmt.Fprintf(w, "chorale: no topic matches %s yet%s\n", human.Quote(f), hint)
	}
}

// hintUnmatched names the filter that the user may have meant, for a command that acts on exactly the given one.
// People expect a name to include the topics below it, as a directory does.
func hintUnmatched(ctx context.Context, c *client.Client, w io.Writer, filter string) {
	if m := meant(filter); m != "" && surelyExists(ctx, c, m) {
		fmt.Fprintf(w, "chorale: did you mean %s? %s\n", human.Quote(m), filterSyntax)
	}
	if !strings.HasSuffix(filter, "**") && surelyExists(ctx, c, filter+"/*/**") {
		fmt.Fprintf(w, "chorale: %s doesn't match the topics below it; to include them, write %s\n",
			human.Quote(filter), human.Quote(filter+"/**"))
	}
}

// spellingAdvice returns advice if a filter has matches in Unicode's composed form, but is written in another one.
func spellingAdvice(ctx context.Context, c *client.Client, filter string) string {
	composed := topic.Compose(filter)
	if composed == filter || !surelyExists(ctx, c, composed) {
		return ""
	}
	return fmt.Sprintf("a name that looks the same exists in Unicode's composed form (NFC): normalize %+q to %+q",
		filter, composed)
}

// hintTopic warns if a new topic looks like a NATS name.
func hintTopic(ctx context.Context, c *client.Client, w io.Writer, name string) {
	ctx, cancel := context.WithTimeout(ctx, hintWait)
	defer cancel()

	if m := meant(name); m != "" && !exists(ctx, c, name) {
		fmt.Fprintf(w, "chorale: %s is a new single-level topic; did you mean %s? Levels are separated by /\n",
			human.Quote(name), human.Quote(m))
	}
}

// exists reports whether a filter matches a topic. It also returns true if the cluster doesn't answer.
func exists(ctx context.Context, c *client.Client, filter string) bool {
	for range c.Topics(ctx, filter) {
		return true
	}
	return false
}

// surelyExists is like exists, but returns false if the cluster doesn't answer or refuses the filter.
func surelyExists(ctx context.Context, c *client.Client, filter string) bool {
	for _, err := range c.Topics(ctx, filter) {
		return err == nil
	}
	return false
}
