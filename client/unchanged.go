package client

import (
	"fmt"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// Unchanged is the condition that no message after seq Since matches any of the Filters. Set Since to the
// Position.Seq of the subscription that has read these filters to its end. While you handle a message, use that
// message's Seq. 0 means that the cluster must keep no matching message.
// A deletion or an erasure after Since that overlaps a filter is a change too, unless Since is 0.
//
// The client needs the right to subscribe to the filters. The conditions of an atomic batch can have 1,024 filters in
// total, and 16 of them can have wildcards. The condition isn't stored, so subscribers don't see it.
type Unchanged struct {
	Filters []string
	Since   uint64
}

// ChangedError is the outcome of an atomic batch (one or more messages) whose condition Unchanged failed. No part of
// the atomic batch was stored. Read up to the tip, decide again, and publish with the new position.
type ChangedError struct {
	// Index says which message of the atomic batch had the failed condition.
	Index int
	// Seq is the seq of a matching message or deletion after Unchanged.Since. It is 0 if TooOld is set, or if Since is
	// after the end of the stream.
	Seq uint64
	// TooOld means that the cluster can't tell whether a message has matched. Either a filter is about more than 4,096
	// topics and Since is far behind, or the cluster has forgotten topics whose messages came after Since.
	// It can also be set if more than 1,000 deletions have followed Since.
	TooOld bool
}

// Error says why the condition failed.
func (e *ChangedError) Error() string {
	return fmt.Sprintf("condition failed: message %d of the atomic batch: %s",
		e.Index, message.WhyChanged(e.Seq, e.TooOld))
}

// checkConditions checks the filters of an atomic batch, and returns an upper bound of their encoded size.
func checkConditions(entries []message.Entry) (size int, err error) {
	var count message.FilterCount
	for i := range entries {
		if u := entries[i].Unchanged; u != nil {
			if err := topic.CheckFilters(u.Filters...); err != nil {
				return 0, fmt.Errorf("condition: %w", err)
			}
			count.Add(u)
			size += u.EncodedBytes()
		}
	}
	return size, count.Check()
}
