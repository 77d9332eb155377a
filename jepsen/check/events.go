package check

import (
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// events checks the deletion events of one subscription, which has covered the seqs (r.After, r.To]. The subscription
// must get each deletion in that range once, between the right messages, and narrowed to its own filters. For example,
// a subscriber of a/x gets the event "a/x" for a deletion of a/**. A reader's next subscription begins where this one
// ends, so the check also holds across a resume.
//
// An erasure also removes the names of its topics from the records of earlier deletions. The event of such a deletion
// is then "inexact": it can't say which topics were deleted, and has a wider filter. No other event may be inexact.
func events(f *findings, r history.Read, stream []history.Message) {
	// Each event must be right.
	told := map[uint64][]string{} // the events' filters, by the seq of their deletion
	newest := r.After + 1
	for _, e := range r.Events {
		outOfOrder, outOfRange := e.Seq < newest, e.Seq > r.To
		messagesBefore := len(model.Between(r.Messages, 0, e.Seq-1))

		problem := ""
		switch m := model.At(stream, e.Seq); {
		case m == nil || m.Deletion == nil:
			problem = "which is no deletion"
		case outOfOrder || outOfRange || e.Follows != messagesBefore:
			problem = "in the wrong place"
		case e.Exact && slices.Contains(told[e.Seq], e.Filter):
			problem = "twice"
		case !model.Covered(r.Filters, e.Filter):
			problem = "which is wider than its filters"
		case e.Erased != m.Deletion.Erase || (e.Exact && !model.Covered(m.Deletion.Filters, e.Filter)):
			problem = "which isn't what was deleted"
		case !e.Exact && !erasedInTime(m.Deletion, r):
			problem = "which is inexact without an erasure"
		}
		if problem != "" {
			f.add("reader %d on %s %q (%d, %d] got the event %+v, %s", r.Reader, r.Node, r.Filters, r.After, r.To, e, problem)
		}

		told[e.Seq] = append(told[e.Seq], e.Filter)
		newest = max(newest, e.Seq)
	}

	// No event may be missing.
	start := max(r.After, r.Latest) // up to r.Latest, the reader wanted only the last value of each topic
	if r.FromTime != 0 {            // the seq at which it began isn't known, so check from its first message
		if len(r.Messages) == 0 {
			return
		}
		start = r.Messages[0].Seq
	}

	for _, m := range model.Between(stream, start, r.To) {
		if m.Deletion == nil {
			continue
		}

		// The events must cover all that the deletion has announced within the subscription's filters.
		for _, part := range model.Intersections(m.Deletion.Announced, r.Filters) {
			if !model.Covered(told[m.Seq], part) {
				f.add("reader %d on %s %q (%d, %d] passed the deletion of %s at seq %d, and got the events %q",
					r.Reader, r.Node, r.Filters, r.After, r.To, part, m.Seq, told[m.Seq])
			}
		}
	}
}

// erasedInTime reports whether an erasure may have removed names from the record of a deletion before the subscription
// ended. An erasure that came later can't explain what the subscription got.
func erasedInTime(d *history.Deletion, r history.Read) bool {
	firstErasure := d.Masked    // its seq, or 0 if there is none
	newestSeqAtEnd := r.Horizon // no node had a higher seq when the subscription ended
	return firstErasure != 0 && firstErasure <= newestSeqAtEnd
}
