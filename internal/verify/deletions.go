package verify

import (
	"slices"

	"chorale/api"
	"chorale/internal/topic"
)

// This file handles topics that were deleted on request. A subscriber gets an event at the seq of each deletion. The
// removed messages are a gap only if the subscriber has set StopAtDeleted.
//
// A span is an expired range that the subscriber has passed. It is open until later messages have shown whether the
// subscriber has missed something there.

// acceptDeletions verifies the events of a frame. A program may delete its own data because of one, so the event must
// lie within the frame and within the subscription's filters.
func (v *Verifier) acceptDeletions(f *api.Frame) *Finding {
	next := v.scanned + 1
	for _, d := range f.Deletions {
		covers := func(own string) bool { return topic.Covers(own, d.Filter) }
		own := v.filters.Canonical()
		_, listed := slices.BinarySearch(own, d.Filter)

		switch {
		case d.Seq < next || d.Seq > f.ScannedSeq:
			return found(d.Seq, "a deletion has seq %d, but the next one must be from %d to %d", d.Seq, next, f.ScannedSeq)
		case !listed && !slices.ContainsFunc(own, covers):
			return found(d.Seq, "the deletion with seq %d is about %q, which no filter covers", d.Seq, d.Filter)
		}
		next = d.Seq
	}

	v.deletions = slices.Clone(f.Deletions) // later steps remove some, and the frame must not change
	return nil
}

// skipEarlyDeletions leaves out the events that are earlier than the subscription's start time, up to a seq. That is
// the seq of the first message to be delivered. All later events count, even if the cluster's time was set back.
func (v *Verifier) skipEarlyDeletions(upTo uint64) {
	v.deletions = slices.DeleteFunc(v.deletions, func(d *api.Deletion) bool {
		return d.Seq <= upTo && d.Time.AsTime().UnixNano() < v.from
	})
}

// Deletions returns the events of the last frame that are to be delivered, in order.
func (v *Verifier) Deletions() []*api.Deletion {
	head, _ := SplitDeletions(v.deletions, v.scanned)
	return head
}

// SplitDeletions divides events into those up to a seq, and the others.
func SplitDeletions(list []*api.Deletion, seq uint64) (head, rest []*api.Deletion) {
	n := 0
	for n < len(list) && list[n].Seq <= seq {
		n++
	}
	return list[:n:n], list[n:]
}

// AfterFirst returns the seq at which a subscriber can resume once it has handled the first of the events. It stays
// before a deletion until it has handled all events with that seq.
func AfterFirst(list []*api.Deletion) uint64 {
	if len(list) > 1 && list[1].Seq == list[0].Seq {
		return list[0].Seq - 1
	}
	return list[0].Seq
}

// reportDeletion records a gap for topics that were deleted on request, and whose messages had the seqs first to last.
// A node reports them only to a subscriber that can't do without those messages.
//
// A deleted topic loses all its messages, and its next message has no predecessor. So unlike a trim point, a deletion
// needs no span.
func (v *Verifier) reportDeletion(filter string, first, last uint64) {
	at := max(v.scanned, v.after, first-1)
	after := at
	// A read of only the values at a moment can lose any of them, so its gap reaches back to its start.
	if v.onlyValues() {
		at = v.scanned
		after = max(v.start, first-1)
		last = min(last, v.until)
	}

	// A deleted message may be the one that would have revealed a gap in an open span. So the gap includes such spans.
	for _, s := range v.gaps.spans {
		if overlap(s.Filter, filter) {
			after = min(after, s.From)
		}
	}

	if after < v.until {
		gap := Expired{Topic: filter, After: after, Last: last, Forgotten: true, Cause: CauseDeleted}
		v.gaps.found = append(v.gaps.found, Gap{at, gap})
	}
}
