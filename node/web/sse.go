package web

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"chorale/api"
	"chorale/internal/verify"
)

// This file has what is special about server-sent events. The ID of such an event is the position after it. A browser
// sends the last ID back when it reconnects, so the subscription resumes without any code in the page.

// endID is the ID of the last server-sent event. A browser's EventSource reconnects even after a subscription has ended
// normally. If it reconnects with this ID, the node replies with status 204, which stops further attempts.
const endID = "end"

// polyfillParameters are what the common replacements for EventSource add to the URL.
var polyfillParameters = []string{
	"lastEventId", "evs_last_event_id", "padding", "evs_preamble", "evs_buffer_size_limit", "r",
}

// paddingBytes is the length of the comment that old browsers must receive before they pass on any events.
const paddingBytes = 2056

// lastEventID returns the ID with which an EventSource reconnects. A polyfill appends it to the URL, which
// may already have one.
func (x *exchange) lastEventID() string {
	ids := slices.Concat([]string{""}, x.query["lastEventId"], x.query["evs_last_event_id"])
	return cmp.Or(x.r.Header.Get("Last-Event-ID"), ids[len(ids)-1])
}

func (w *eventWriter) addServerSent(event string, body any) {
	if !w.started && len(w.buffer) == 0 {
		if w.padded {
			w.buffer = fmt.Appendf(w.buffer, ":%*s\n", paddingBytes, "")
		}
		w.buffer = append(w.buffer, "retry: 1000\n"...)
	}
	if w.id == "" { // an empty ID would erase the one that the client has
		w.buffer = fmt.Appendf(w.buffer, "event: %s\ndata: ", event)
	} else {
		w.buffer = fmt.Appendf(w.buffer, "event: %s\nid: %s\ndata: ", event, w.id)
	}
	w.buffer = append(appendJSON(w.buffer, body), '\n')
}

// resumeAtID replaces the start of a request with the ID of the last event that the client has received, if any.
func (w *eventWriter) resumeAtID(q *api.SubscribeRequest) error {
	if w.id != "" && len(q.Filters) == 0 { // an event's ID replaces the position, but doesn't have the filters
		p, _ := verify.ParsePosition(q.GetPosition()) // the read reports that filters are missing
		q.Filters = p.Filters
	}
	if seq, err := strconv.ParseUint(w.id, 10, 63); err == nil && q.Backward {
		q.Until = api.AtSeq(seq)
		w.resumesBackward = true
	} else if err == nil { // a program may choose its start this way
		q.Start = &api.SubscribeRequest_AfterSeq{AfterSeq: seq}
		q.Epoch = 0
		if end, ok := q.Until.GetAt().(*api.Moment_Seq); ok { // an ID beyond the end is no swapped range
			end.Seq = max(end.Seq, seq)
		}
	} else if w.id != "" {
		p, err := verify.ParsePosition(w.id)
		if err != nil {
			return invalid("Last-Event-ID: %v", err)
		}
		if q.GetFromLatest() && q.Until != nil { // an age would give another moment now
			q.Until = api.AtSeq(max(p.Latest, p.Seq))
		}
		q.Start = &api.SubscribeRequest_Position{Position: w.id}
	}
	return nil
}
