package verify

import (
	"cmp"
	"slices"
	"strings"

	"chorale/api"
	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/retention"
)

// This file finds gaps: messages that the subscriber has asked for, but that retention has removed before delivery.
//
// A node sends trim points, each of which is the first seq that a subtree still keeps. That alone proves no gap,
// because the subscriber's topics may have had no message there. The evidence comes in one of three ways:
//
//   - The topic has a later message, whose prev lies before the trim point (Verifier.message).
//   - The topic has no message left, or keeps only its last ones. The node then lists it (reportEmptied).
//   - The cluster has forgotten even the topic's name. The node then sends a filter (reportForgotten).
//
// The protocol's names, such as Frame.Deleted, say "deleted" for any removal, including expiry and replacement.

// Gap describes removed messages. It must be reported before the message with seq At is delivered.
type Gap struct {
	At uint64
	Expired
}

// lastBefore returns the highest position that hasn't passed the gap.
// The gap of a filter (Forgotten) has no message that reveals it. Its At is the position before the gap.
func (g Gap) lastBefore() uint64 {
	if g.Forgotten {
		return g.At
	}
	return g.At - 1
}

// Span is a removed part of the stream that a subscriber has skipped. It covers the seqs in (After, Last], but only in
// topics that match Filter.
//
// The subscriber doesn't know which of these topics had messages there. It finds out from each topic's next message,
// which carries the seq of the previous message. While the subscriber waits, the span is open. Saved positions include
// open spans, so a resumed subscription can still report the gap. The span closes once the subscriber passes seq Until.
// By then, the node has either sent a message from each affected topic or reported the topic as empty.
//
// From is the seq at which a reported gap begins. It normally equals After. If an earlier span is still open, the new
// span inherits its From. This is because the message that would reveal the earlier gap may now be removed too.
//
// If Version isn't 0, only some messages of the span are removed, because their topics keep only their last messages.
// The node then reports each gap when the subscription reaches the end of that gap. After a failover, the new node can
// do that only if its trim points have at least this version; see api.TrimPoint.
//
// A Merged span stands for those of many subtrees, and so also covers messages that were delivered. Only those that are
// removed when the subscription resumes can be missing.
type Span struct {
	Filter                   string
	From, After, Last, Until uint64
	Version                  uint64
	Merged                   bool
}

// gaps finds messages that were removed before they could be delivered.
type gaps struct {
	spans []Span    // open at the current position; copy-on-write, because positions share the slice
	jumps jump.List // seqs that the stream has left out

	// These come from the current node, so Switch clears them.
	trimPoints *retention.TrimPoints
	bounds     *retention.TrimPoints // like trimPoints, but for topics that keep only their last messages
	emptied    []*api.DeletedTopic   // each waits until a frame reaches its last seq

	starts  *retention.TrimPoints // what was removed before the start of its subtree is no gap; see History
	pinned  *retention.TrimPoints // see History.Pinned
	atStart *retention.TrimPoints // all trim points, or nil; see api.ResumePosition.AllTrimPoints
	version uint64                // the highest trim point version received so far

	highestStarts    *retention.TrimPoints // like starts, but Switch doesn't lower them
	openedWithStarts bool                  // the first frame had the trim points

	found []Gap // not yet returned by Verifier.Gaps
	fatal *Gap  // the gap at which the subscription ends; see StopAtGap

	reported, reportedBounds map[string]uint64 // how far reportOpenSpans has reported each filter
	checked                  map[string]uint64 // the results of checkedByGroup
}

// before truncates spans at seq. A subscriber that stops in the middle of a frame needs this to save its position.
func before(spans []Span, seq uint64) (out []Span) {
	for _, s := range spans {
		if s.After < seq {
			s.Last = min(s.Last, seq)
			out = append(out, s)
		}
	}
	return out
}

// Switch tells the verifier that the next frame comes from another node.
func (v *Verifier) Switch() {
	v.gaps.trimPoints = nil
	v.gaps.bounds = nil
	v.gaps.emptied = nil
	v.lowerStarts()
}

// Gaps returns the gaps found since the last call, sorted by their At field.
func (v *Verifier) Gaps() []Gap {
	found := v.gaps.found
	v.gaps.found = nil
	slices.SortStableFunc(found, func(a, b Gap) int { return cmp.Compare(a.At, b.At) })
	return found
}

// StopAtGap makes the subscription end before its first gap, unless the messages were only replaced. Accept then
// returns only the records before the gap, and Stopped returns the gap.
func (v *Verifier) StopAtGap() { v.strict = true }

// stopsAt reports whether a gap ends the subscription.
func (v *Verifier) stopsAt(c Cause) bool {
	return (v.strict && c != CauseReplaced) || (v.stopAtDeleted && c == CauseDeleted)
}

// retentionCause returns the cause of a gap that a policy has made.
func retentionCause(replaced bool) Cause {
	if replaced {
		return CauseReplaced
	}
	return CauseExpired
}

// Stopped reports whether the subscription has reached the gap at which it ends. If so, don't call Accept again.
func (v *Verifier) Stopped() (Expired, bool) {
	if g := v.gaps.fatal; g != nil && g.lastBefore() <= v.scanned {
		return g.Expired, true
	}
	return Expired{}, false
}

// stop implements StopAtGap for the records of one frame, which began after the given seq.
func (v *Verifier) stop(records []byte, count int, after uint64) ([]byte, int) {
	for _, g := range v.gaps.found {
		if v.stopsAt(g.Cause) && (v.gaps.fatal == nil || g.lastBefore() < v.gaps.fatal.lastBefore()) {
			v.gaps.fatal = &g
		}
	}
	if v.gaps.fatal == nil {
		return records, count
	}

	v.scanned = max(after, min(v.scanned, v.gaps.fatal.lastBefore()))
	v.gaps.found = slices.DeleteFunc(v.gaps.found, func(g Gap) bool { return v.stopsAt(g.Cause) || g.At > v.scanned })
	return UpTo(records, v.scanned)
}

// UpTo returns the records up to a seq, and their number.
func UpTo(records []byte, seq uint64) (head []byte, count int) {
	size := 0
	for r := range message.Records(records) {
		if r.Seq() > seq {
			break
		}
		size += message.Stride(len(r))
		count++
	}
	return records[:size], count
}

// reportGap records Gap{At: at, Last: last} for a topic. The gap begins after the topic's last delivered message. If
// that is unknown, it begins where the subscription started or last dropped its topics, or at an earlier open span. It
// records nothing if the subscription didn't ask for these messages; see History.
func (v *Verifier) reportGap(at uint64, t *topicState, last uint64) {
	start := max(v.gaps.starts.Of(t.name), 1)
	replaced := at == last && last >= v.trimPoints.Of(t.name) // no other policy explains it
	replacedBeforeStart := replaced && t.last == 0 && last <= v.historyEnd
	if last < start || replacedBeforeStart {
		return
	}

	after := t.last
	if after == 0 {
		after = max(v.after, v.dropped)
		for _, s := range v.gaps.spans {
			if s.covers(t.name) {
				after = min(after, s.From)
			}
		}
	}

	v.gaps.found = append(v.gaps.found,
		Gap{at, Expired{Topic: t.name, After: max(after, start-1), Last: last, Cause: retentionCause(replaced)}})
}

// reportForgotten records a gap for the forgotten topics that match a filter. The gap normally begins at the current
// position. If an open span overlaps the filter, the gap begins at that span's From instead. This is because the
// message that would have revealed a gap in the span may belong to a forgotten topic.
func (v *Verifier) reportForgotten(filter string, last uint64) {
	at := max(v.scanned, v.after)
	after := at
	// A read of only the values at a moment can lose any of them, so its gap reaches back to its start.
	if v.onlyValues() {
		at = v.scanned
		after = v.start
		last = min(last, v.until)
	}

	for _, s := range v.gaps.spans {
		if overlap(s.Filter, filter) {
			after = min(after, s.From)
		}
	}

	if after < v.until && last >= v.gaps.starts.Of(filter) {
		v.gaps.found = append(v.gaps.found, Gap{at, Expired{Topic: filter, After: after, Last: last, Forgotten: true}})
	}
}

// inSpan reports whether a message reveals a gap: its predecessor, prev, lies in a span that is still open at seq.
func (v *Verifier) inSpan(topic string, prev, seq uint64) bool {
	return slices.ContainsFunc(v.gaps.spans, func(s Span) bool {
		return s.has(topic, prev, seq) && !(s.Merged && prev <= v.start && v.gaps.neverDeleted(topic, prev))
	})
}

// RevealsGap reports whether a message after the position points back into an open span. The topic's previous message
// has the seq prev. If the span is Merged, the gap isn't certain, because that message may have been delivered.
func (p Position) RevealsGap(topic string, prev, seq uint64) (gap, certain bool) {
	for _, s := range p.Spans {
		if s.has(topic, prev, seq) && prev >= p.History.Unread().Of(topic) {
			gap, certain = true, certain || !s.Merged
		}
	}
	return gap, certain
}

// has reports whether prev has expired in the span, and the span is still open at seq.
func (s Span) has(topic string, prev, seq uint64) bool {
	return s.Version == 0 && prev > s.After && prev <= s.Last && seq <= s.Until && s.covers(topic)
}

// neverDeleted reports whether a message is known to have been there until the subscription resumed. A restore can
// bring removed messages back.
func (g *gaps) neverDeleted(topic string, seq uint64) bool {
	restored := slices.ContainsFunc(g.jumps, func(j jump.Jump) bool { return j.After >= seq })
	return g.atStart != nil && seq >= g.atStart.Of(topic) && !restored
}

func (s Span) covers(topic string) bool {
	subtree, ok := strings.CutSuffix(s.Filter, "**")
	return topic == s.Filter || (ok && strings.HasPrefix(topic+"/", subtree))
}

// reportEmptied reports gaps in topics whose messages are all removed, or that keep only their last messages. A frame
// can list such a topic before the scan has reached the topic's last removed seq. reportEmptied then keeps the entry
// until a later frame reaches that seq.
func (v *Verifier) reportEmptied(f *api.Frame) *Finding {
	later := []*api.DeletedTopic(nil)
	for _, d := range append(v.gaps.emptied, f.Deleted...) {
		t := v.topics.get(d.TopicId)
		switch {
		case d.Forgotten != "" && d.LastSeq > f.TipSeq:
			return found(d.LastSeq, "the node reports seq %d of %s as deleted, but the stream ends at %d",
				d.LastSeq, d.Forgotten, f.TipSeq)
		case d.Forgotten != "" && d.FirstSeq > d.LastSeq:
			return found(d.LastSeq, "the node reports the seqs %d to %d of %s as deleted", d.FirstSeq, d.LastSeq, d.Forgotten)
		case d.Forgotten != "" && d.FirstSeq > 0:
			v.reportDeletion(d.Forgotten, d.FirstSeq, d.LastSeq)
		case d.Forgotten != "":
			v.reportForgotten(d.Forgotten, d.LastSeq)
		case d.Value:
			if bad := v.reportLostValue(d); bad != nil {
				return bad
			}
		case d.LastSeq > f.ScannedSeq:
			later = append(later, d)
		case t == nil || !t.wanted() || !v.mayBeDeleted(t, d.LastSeq):
			return found(d.LastSeq,
				"the node reports seq %d of topic id %d as deleted, but it is after the trim point, or no filter matches the topic",
				d.LastSeq, d.TopicId)
		case d.LastSeq > max(t.last, v.after) && d.LastSeq <= v.until:
			v.reportGap(d.LastSeq, t, d.LastSeq)
			t.last = d.LastSeq
		}
	}

	v.gaps.emptied = later
	return nil
}

// mayBeDeleted reports whether the nodes have announced that retention may have removed a message.
func (v *Verifier) mayBeDeleted(t *topicState, seq uint64) bool {
	return seq < v.trimPoints.Of(t.name) || seq < v.bounds.Of(t.name)
}

// advance opens spans for the removed seqs in (after, to], and removes the spans that have closed. asOf was the last
// seq of the stream when the node listed the empty topics.
func (v *Verifier) advance(after, to, asOf uint64) {
	g, filters := &v.gaps, v.filters.Canonical()
	if len(g.spans) == 0 && max(g.trimPoints.Highest(), g.bounds.Highest()) <= after+1 {
		return
	}

	spans := slices.DeleteFunc(slices.Clone(g.spans), func(s Span) bool { return s.Until <= after })
	open := func(points *retention.TrimPoints, version uint64) {
		for _, f := range points.List() {
			from := max(after+1, g.starts.Of(f.Filter)) - 1
			last := min(to, f.Seq-1)
			if g.jumps.Count(from, last) > 0 && overlap(f.Filter, filters...) && last > v.checkedByGroup(f.Filter) {
				spans = addSpan(spans, Span{f.Filter, from, from, last, asOf, version, false})
			}
		}
	}

	open(g.trimPoints, 0)
	open(g.bounds, g.version)
	g.spans = spans
}

// addSpan appends a span, or extends an earlier span to cover it.
func addSpan(spans []Span, next Span) []Span {
	for i, s := range spans {
		// the previous frame ended inside the removed range
		sameGap := s.Version == 0 && next.Version == 0 && s.Last == next.After && s.Until == next.Until
		bothKeepLast := s.Version > 0 && next.Version > 0
		if s.Filter == next.Filter && (sameGap || bothKeepLast) {
			spans[i].Last = next.Last
			spans[i].Until = max(s.Until, next.Until)
			spans[i].Version = max(s.Version, next.Version)
			return spans
		}

		if overlap(next.Filter, s.Filter) {
			next.From = min(next.From, s.From)
		}
	}
	return append(spans, next)
}

// overlap reports whether a topic may match both the first filter and at least one of the others.
func overlap(a string, others ...string) bool {
	prefix := func(filter string) string { // common to all topics that match
		name, _, wild := strings.Cut(filter, "*")
		if !wild {
			name += "/"
		}
		return name
	}
	return slices.ContainsFunc(others, func(b string) bool {
		return strings.HasPrefix(prefix(a), prefix(b)) || strings.HasPrefix(prefix(b), prefix(a))
	})
}
