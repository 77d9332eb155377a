package verify

import (
	"cmp"
	"slices"
	"strings"

	"chorale/api"
	"chorale/retention"
)

// Expired says that messages of a topic were deleted before they could be delivered: the one with seq
// Last, and perhaps others between After and Last.
type Expired struct {
	Topic       string
	After, Last uint64
}

// Gap is an Expired that must be reported before the message At is delivered.
type Gap struct {
	At uint64
	Expired
}

// Span is a deleted part of the stream that a subscriber has passed: the seqs in (After, Last] of the topics
// that match Filter.
//
// The subscriber doesn't know which of these topics had messages there. It learns that from the next
// message of a topic, which has the seq of the previous one. Until then positions contain the span, so a
// subscriber that resumes can still report the gap. After Until the span isn't needed, because the node has
// named each topic that had no messages left.
//
// From is where a gap in this span begins. It is before After if an earlier span was open, because the
// message that would have shown the earlier gap may be deleted too.
type Span struct {
	Filter                   string
	From, After, Last, Until uint64
}

// gaps finds messages that were deleted before they could be delivered.
type gaps struct {
	spans      []Span                // open at the current position; replaced when they change
	trimPoints *retention.TrimPoints // of the node that delivers now
	emptied    []*api.DeletedTopic
	found      []Gap
}

// Resume sets the spans of the position at which the subscription starts.
func (v *Verifier) Resume(spans []Span) { v.gaps.spans = spans }

// Spans returns the spans that are open after the last frame.
func (v *Verifier) Spans() []Span { return v.gaps.spans }

// Before truncates spans at seq, for a subscriber that stops within the last frame. It reads the rest again when it resumes.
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
func (v *Verifier) Switch() { v.gaps.trimPoints, v.gaps.emptied = nil, nil }

// Gaps returns what was found since the last call, by ascending At.
func (v *Verifier) Gaps() []Gap {
	found := v.gaps.found
	v.gaps.found = nil
	slices.SortStableFunc(found, func(a, b Gap) int { return cmp.Compare(a.At, b.At) })
	return found
}

// Oldest returns the seq before which all matching messages are known to be deleted, or 0.
func (v *Verifier) Oldest() uint64 { return v.trimPoints.Oldest(v.filters.Canonical()) }

// reportGap records a gap in a topic: the message with seq last was deleted, and perhaps others since the
// last delivered one. The gap must be reported before message at.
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
	v.gaps.found = append(v.gaps.found, Gap{at, Expired{t.name, after, last}})
}

// inSpan reports whether the message seq of a topic shows a gap: the previous one, prev, is in a span.
func (g *gaps) inSpan(topic string, prev, seq uint64) bool {
	return slices.ContainsFunc(g.spans, func(s Span) bool {
		return prev > s.After && prev <= s.Last && seq <= s.Until && s.covers(topic)
	})
}

func (s Span) covers(topic string) bool {
	subtree, ok := strings.CutSuffix(s.Filter, "**")
	return topic == s.Filter || ok && strings.HasPrefix(topic+"/", subtree)
}

// reportEmptied reports gaps in topics whose messages are all deleted. The node can list such a topic early,
// so its gap is held back until a frame reaches the topic's last seq.
func (v *Verifier) reportEmptied(f *api.Frame) *Finding {
	later := []*api.DeletedTopic(nil)
	for _, d := range append(v.gaps.emptied, f.Deleted...) {
		t := v.topics.get(d.TopicId)
		switch {
		case d.LastSeq > f.ScannedSeq:
			later = append(later, d)
		case t == nil || !t.wanted || d.LastSeq >= v.trimPoints.Of(t.name):
			return found(d.LastSeq, "the node reports seq %d of topic id %d as deleted, but it is after the trim point, or no filter matches the topic", d.LastSeq, d.TopicId)
		case d.LastSeq > max(t.last, v.after) && d.LastSeq <= v.until:
			v.reportGap(d.LastSeq, t, d.LastSeq)
			t.last = d.LastSeq
		}
	}
	v.gaps.emptied = later
	return nil
}

// advance adds spans for what is deleted between two positions, and removes those that aren't needed any more.
// asOf was the end of the stream when the node listed the topics without messages.
func (g *gaps) advance(filters []string, after, to, asOf uint64) {
	if len(g.spans) == 0 && g.trimPoints.Highest() <= after+1 {
		return
	}
	spans := slices.DeleteFunc(slices.Clone(g.spans), func(s Span) bool { return s.Until <= after })
	for _, f := range g.trimPoints.List() {
		last := min(to, f.Seq-1)
		if last <= after || !overlap(f.Filter, filters...) {
			continue
		}
		i := slices.IndexFunc(spans, func(s Span) bool { return s.Filter == f.Filter && s.Last == after && s.Until == asOf })
		if i >= 0 { // the last frame ended within the same gap
			spans[i].Last = last
			continue
		}
		from := after
		for _, s := range spans {
			if overlap(f.Filter, s.Filter) {
				from = min(from, s.From)
			}
		}
		spans = append(spans, Span{f.Filter, from, after, last, asOf})
	}
	g.spans = spans
}

// overlap reports whether a topic may match both a and one of the other filters.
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
