package check

import (
	"slices"

	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// events checks that a session got each deletion in its range once, between the right messages, and narrowed to its
// filters. The ranges of a reader's sessions don't overlap, so that also holds across a resume.
//
// An event is a deletion as the reader got it. It may be inexact only if an erasure has taken a name out of it.
//
// A session is one subscription of a reader, over the seqs (r.After, r.To]. Event.Follows counts the messages that it
// had delivered before the event. Deletion.Masked is the seq of the first erasure that may have hidden a name, and
// Deletion.Announced has the filters that readers must hear of.
func events(f *findings, r history.Read, stream []history.Message) {
	// Each event must be right.
	told := map[uint64][]string{} // the filters by seq
	newest := r.After + 1
	for _, e := range r.Events {
		problem := ""
		switch m := model.At(stream, e.Seq); {
		case m == nil || m.Deletion == nil:
			problem = "which is no deletion"
		case e.Seq < newest || e.Seq > r.To || e.Follows != len(model.Between(r.Messages, 0, e.Seq-1)):
			problem = "in the wrong place"
		case e.Exact && slices.Contains(told[e.Seq], e.Filter):
			problem = "twice"
		case !model.Covered(r.Filters, e.Filter):
			problem = "which is wider than its filters"
		case e.Erased != m.Deletion.Erase || (e.Exact && !model.Covered(m.Deletion.Filters, e.Filter)):
			problem = "which isn't what was deleted"
		case !e.Exact && (m.Deletion.Masked == 0 || m.Deletion.Masked > r.Horizon):
			problem = "which is inexact without an erasure"
		}
		if problem != "" {
			f.add("reader %d on %s %q (%d, %d] got the event %+v, %s", r.Reader, r.Node, r.Filters, r.After, r.To, e, problem)
		}

		told[e.Seq] = append(told[e.Seq], e.Filter)
		newest = max(newest, e.Seq)
	}

	// No event may be missing.
	start := max(r.After, r.Latest)
	if r.FromTime != 0 { // the session begins with its first message
		if len(r.Messages) == 0 {
			return
		}
		start = r.Messages[0].Seq
	}

	for _, m := range model.Between(stream, start, r.To) {
		if m.Deletion == nil {
			continue
		}
		for _, part := range model.Intersections(m.Deletion.Announced, r.Filters) {
			if !model.Covered(told[m.Seq], part) {
				f.add("reader %d on %s %q (%d, %d] passed the deletion of %s at seq %d, and got the events %q",
					r.Reader, r.Node, r.Filters, r.After, r.To, part, m.Seq, told[m.Seq])
			}
		}
	}
}
