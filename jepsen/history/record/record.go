// Package record converts what the Go client returns to the forms of package history, which knows nothing of Chorale.
package record

import (
	"errors"

	"chorale/client"
	"chorale/internal/message"
	"chorale/jepsen/history"
)

// Message converts a delivery, and copies its body.
// A history has headers and payload in encoded form. The record only serves to encode them, so its head is arbitrary.
func Message(d client.Delivery) history.Message {
	r := message.NewRecord(message.Draft{Headers: d.Headers, Payload: d.Payload}, 0, 1, 0, 0)
	return history.Message{Seq: d.Seq, Prev: d.Prev, Time: d.Time.UnixNano(), Topic: d.Topic, Body: r.Body()}
}

// Expired converts a report of missing messages.
func Expired(e client.Gap) history.Expired {
	return history.Expired{
		Topic: e.Filter, After: e.After, Last: e.Last, Forgotten: !e.Certain, Replaced: e.Cause == client.CauseReplaced,
	}
}

// Gap returns the gap that has caused an error, or nil.
func Gap(err error) *history.Expired {
	if gap, ok := errors.AsType[*client.GapError](err); ok {
		return new(Expired(gap.Gap))
	}
	return nil
}

// Event converts a deletion that follows a number of messages.
func Event(d client.Deletion, follows int) history.Event {
	return history.Event{Seq: d.Seq, Filter: d.Filter, Erased: d.Erased, Exact: d.Exact, Follows: follows}
}
