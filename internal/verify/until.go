package verify

import (
	"chorale/api"
	"chorale/internal/retention"
)

// This file finds the gaps of a read that ends at an exact moment. Other reads continue past their end until each
// topic's next message has shown whether something has expired. An exact read can't, so it reports what may be missing.
//
// A span is a range (After, Last] that retention had trimmed when the read passed it. It closes at the seq Until, by
// which all its gaps have shown. It has a Version if its messages were replaced instead of expired. A topic's value is
// its last message as of the end.

// EndExactly makes the subscription end at a seq, whatever is removed; see api.SubscribeRequest.Until.
func (v *Verifier) EndExactly(seq uint64) {
	v.until = seq
	v.exact = true
}

// onlyValues reports whether the subscription ends with the last message of each topic. It then reports the values that
// are removed. Call it only while the subscription isn't finished.
func (v *Verifier) onlyValues() bool { return v.exact && v.after == v.until }

// reportLostValue records a gap for a value that the node can't deliver. The gap comes before the next message, because
// the seq of the value may be unknown.
func (v *Verifier) reportLostValue(d *api.DeletedTopic) *Finding {
	t := v.topics.get(d.TopicId)
	if t == nil || !t.wanted() || !v.onlyValues() || d.LastSeq > v.until {
		return found(d.LastSeq, "the node reports the value of topic id %d as deleted, but that value wasn't requested",
			d.TopicId)
	}

	gap := Expired{Topic: t.name, After: v.start, Last: d.LastSeq, Cause: retentionCause(d.Replaced)}
	v.gaps.found = append(v.gaps.found, Gap{v.scanned + 1, gap})
	return nil
}

// reportOpenSpans records a gap for each span after the given seq whose gaps may show only after an exact end. Only
// later messages could show which topics have lost something there, so the gap names a filter. The records are those
// of the frame that began after that seq.
func (v *Verifier) reportOpenSpans(after uint64, records []byte) {
	for _, s := range v.gaps.spans {
		if v.showsAllGaps(s) || s.Last <= after || v.hasEverySeq(records, max(s.After, after), s.Last) {
			continue
		}

		points, reported := v.trimPoints, &v.gaps.reported
		if s.Version > 0 {
			points, reported = v.bounds, &v.gaps.reportedBounds
		}
		last, filter := min(points.Of(s.Filter)-1, v.until), v.narrow(s.Filter)
		if filter == "" || last <= (*reported)[s.Filter] {
			continue
		}

		if *reported == nil {
			*reported = map[string]uint64{}
		}
		(*reported)[s.Filter] = last
		gap := Expired{Topic: filter, After: s.From, Last: last, Forgotten: true, Cause: retentionCause(s.Version > 0)}
		v.gaps.found = append(v.gaps.found, Gap{max(s.After, after), gap})
	}
}

// showsAllGaps reports whether all gaps of a span show before an exact end. A gap of replaced messages shows at the
// last of them, which is before the bound of its policy.
func (v *Verifier) showsAllGaps(s Span) bool {
	if s.Version > 0 {
		return max(v.bounds.Of(s.Filter), 1)-1 <= v.until
	}
	return s.Until <= v.until
}

// hasEverySeq reports whether there is a record for each seq in (after, last]. If so, none of them has expired.
func (v *Verifier) hasEverySeq(records []byte, after, last uint64) bool {
	_, earlier := UpTo(records, after)
	_, all := UpTo(records, last)
	return uint64(all-earlier) == v.gaps.jumps.Count(after, last)
}

// narrow returns a filter for the subscription's topics that match the given filter, or "" if there can't be any.
func (v *Verifier) narrow(filter string) (narrowed string) {
	for _, own := range v.filters.Canonical() {
		if both := retention.Narrow(filter, own); both != "" && narrowed != "" {
			return filter
		} else if both != "" {
			narrowed = both
		}
	}
	return narrowed
}
