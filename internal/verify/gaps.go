package verify

import (
	"cmp"
	"slices"
	"strings"

	"chorale/api"
	"chorale/retention"
)

// Expired says that messages of a topic were deleted before they could be delivered. The message with seq Last was
// deleted. Other messages of the topic between After and Last may have been deleted too.
type Expired struct {
	Topic       string
	After, Last uint64
	// Forgotten means that Topic is a filter. The cluster no longer knows the names of the affected topics. It only knows that
	// matching messages in (After, Last] may have been deleted.
	Forgotten bool
}

// Gap describes deleted messages. It must be reported before the message with seq At is delivered.
type Gap struct {
	At uint64
	Expired
}

// Span is a deleted part of the stream that a subscriber has skipped. It covers the seqs in (After, Last], but only in
// topics that match Filter.
//
// The subscriber doesn't know which of these topics had messages there. It finds out from each topic's next message,
// which carries the seq of the previous message. While the subscriber waits, the span is open. Saved positions include
// open spans, so a resumed subscription can still report the gap. The span closes once the subscriber passes seq Until.
// By then, the node has either sent a message from each affected topic or reported the topic as empty.
//
// From is the seq at which a reported gap begins. It normally equals After. If an earlier span is still open, the new
// span inherits its From. This is because the message that would reveal the earlier gap may now be deleted too.
//
// If Version isn't 0, only some messages of the span are deleted, because their topics keep only their last messages. The node
// then reports each gap when the subscription reaches the end of that gap. After a failover, the new node can do that only if
// its trim points have at least this version; see api.TrimPoint.
type Span struct {
	Filter                   string
	From, After, Last, Until uint64
	Version                  uint64
}

// gaps finds messages that were deleted before they could be delivered.
type gaps struct {
	spans      []Span                // open at the current position; copy-on-write
	trimPoints *retention.TrimPoints // sent by the current node
	bounds     *retention.TrimPoints // like trimPoints, but for topics that keep only their last messages
	version    uint64                // the highest trim point version received so far
	emptied    []*api.DeletedTopic   // held back by reportEmptied
	found      []Gap                 // not yet returned by Verifier.Gaps
}

// Resume restores the open spans from a saved position.
func (v *Verifier) Resume(spans []Span) { v.gaps.spans = spans }

// Spans returns the spans that are open after the last frame.
func (v *Verifier) Spans() []Span { return v.gaps.spans }

// Before truncates spans at seq. A subscriber that stops in the middle of a frame needs this to save its position.
func Before(spans []Span, seq uint64) (out []Span) {
	for _, s := range spans {
		if s.After < seq {
			s.Last = min(s.Last, seq)
			out = append(out, s)
		}
	}
	return out
}

// Switch tells the verifier that the next frame comes from another node.
func (v *Verifier) Switch() { v.gaps.trimPoints, v.gaps.bounds, v.gaps.emptied = nil, nil, nil }

// Gaps returns the gaps found since the last call, sorted by their At field.
func (v *Verifier) Gaps() []Gap {
	found := v.gaps.found
	v.gaps.found = nil
	slices.SortStableFunc(found, func(a, b Gap) int { return cmp.Compare(a.At, b.At) })
	return found
}

// Oldest returns the lowest trim point of the filters, or 0. All matching messages before that seq are deleted.
func (v *Verifier) Oldest() uint64 { return v.trimPoints.Oldest(v.filters.Canonical()) }

// reportGap records Gap{At: at, Last: last} for a topic. The gap begins after the topic's last delivered message. If
// there is none, it begins at the start of the subscription or of an open span, whichever is earlier.
func (v *Verifier) reportGap(at uint64, t *topicState, last uint64) {
	after := t.last
	if after == 0 {
		after = v.after
		for _, s := range v.gaps.spans {
			if s.covers(t.name) {
				after = min(after, s.From)
			}
		}
	}
	v.gaps.found = append(v.gaps.found, Gap{at, Expired{Topic: t.name, After: after, Last: last}})
}

// reportForgotten records a gap for the forgotten topics that match a filter. The gap normally begins at the current position.
// If an open span overlaps the filter, the gap begins at that span's From instead. This is because the message that would have
// revealed a gap in the span may belong to a forgotten topic.
func (v *Verifier) reportForgotten(filter string, last uint64) {
	at := max(v.scanned, v.after)
	after := at
	for _, s := range v.gaps.spans {
		if overlap(s.Filter, filter) {
			after = min(after, s.From)
		}
	}
	if after < v.until {
		v.gaps.found = append(v.gaps.found, Gap{at, Expired{Topic: filter, After: after, Last: last, Forgotten: true}})
	}
}

// inSpan reports whether a message reveals a gap: its predecessor, prev, lies in a span that is still open at seq.
func (g *gaps) inSpan(topic string, prev, seq uint64) bool {
	return slices.ContainsFunc(g.spans, func(s Span) bool {
		return s.Version == 0 && prev > s.After && prev <= s.Last && seq <= s.Until && s.covers(topic)
	})
}

func (s Span) covers(topic string) bool {
	subtree, ok := strings.CutSuffix(s.Filter, "**")
	return topic == s.Filter || ok && strings.HasPrefix(topic+"/", subtree)
}

// reportEmptied reports gaps in topics whose messages are all deleted, or that keep only their last messages. A frame can
// list such a topic before the scan has reached the topic's last deleted seq. reportEmptied then keeps the entry until a
// later frame reaches that seq.
func (v *Verifier) reportEmptied(f *api.Frame) *Finding {
	later := []*api.DeletedTopic(nil)
	for _, d := range append(v.gaps.emptied, f.Deleted...) {
		t := v.topics.get(d.TopicId)
		switch {
		case d.Forgotten != "" && d.LastSeq > f.TipSeq:
			return found(d.LastSeq, "the node reports seq %d of %s as deleted, but the stream ends at %d", d.LastSeq, d.Forgotten, f.TipSeq)
		case d.Forgotten != "":
			v.reportForgotten(d.Forgotten, d.LastSeq)
		case d.LastSeq > f.ScannedSeq:
			later = append(later, d)
		case t == nil || !t.wanted || !v.mayBeDeleted(t, d.LastSeq):
			return found(d.LastSeq, "the node reports seq %d of topic id %d as deleted, but it is after the trim point, or no filter matches the topic", d.LastSeq, d.TopicId)
		case d.LastSeq > max(t.last, v.after) && d.LastSeq <= v.until:
			v.reportGap(d.LastSeq, t, d.LastSeq)
			t.last = d.LastSeq
		}
	}
	v.gaps.emptied = later
	return nil
}

// mayBeDeleted reports whether the nodes have announced that retention may have deleted a message.
func (v *Verifier) mayBeDeleted(t *topicState, seq uint64) bool {
	return seq < v.trimPoints.Of(t.name) || seq < v.bounds.Of(t.name)
}

// advance opens spans for the deleted seqs in (after, to], and removes the spans that have closed. asOf was the last
// seq of the stream when the node listed the empty topics.
func (g *gaps) advance(filters []string, after, to, asOf uint64) {
	if len(g.spans) == 0 && max(g.trimPoints.Highest(), g.bounds.Highest()) <= after+1 {
		return
	}
	spans := slices.DeleteFunc(slices.Clone(g.spans), func(s Span) bool { return s.Until <= after })
	open := func(points *retention.TrimPoints, version uint64) {
		for _, f := range points.List() {
			if last := min(to, f.Seq-1); last > after && overlap(f.Filter, filters...) {
				spans = addSpan(spans, Span{f.Filter, after, after, last, asOf, version})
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
		sameGap := s.Version == 0 && next.Version == 0 && s.Last == next.After && s.Until == next.Until // the previous frame ended inside the deleted range
		if s.Filter == next.Filter && (sameGap || s.Version > 0 && next.Version > 0) {
			spans[i].Last, spans[i].Until, spans[i].Version = next.Last, max(s.Until, next.Until), max(s.Version, next.Version)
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
