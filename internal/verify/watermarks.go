package verify

import (
	"math"
	"slices"
	"strings"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
)

// Watermarks says which messages after a slot's position its group has already handled or skipped. The verifier checks
// those messages, but doesn't deliver them.
//
// A change of the group's layout moves topics between slots, so the new slots start at the lowest old position. A
// watermark keeps the positions of one old layout. If two slots were at 100 and 900, the new ones start at 100, and
// leave out the second slot's topics up to 900. An unverified range is a removed range that an old slot had passed
// without knowing yet whether it had a gap.
//
// A nil *Watermarks leaves out nothing. It is immutable.
type Watermarks struct {
	watermarks []watermark
	skipped    []uint64 // sorted
	gapThrough uint64   // the gaps up to this seq were skipped
	highest    uint64   // no message after this seq is left out
}

type watermark struct {
	*api.Watermark
	filters *topic.Filters
}

// NewWatermarks returns nil if ws is nil.
func NewWatermarks(ws *api.Watermarks) *Watermarks {
	if ws == nil {
		return nil
	}

	out := new(Watermarks)
	for _, w := range ws.Watermarks {
		filters, err := topic.ParseFilters(w.Filters...)
		if err != nil || len(w.Seqs) == 0 { // no group has such a layout
			continue
		}
		out.watermarks = append(out.watermarks, watermark{w, filters})
		out.highest = max(out.highest, w.Since, slices.Max(w.Seqs))
	}

	for _, s := range ws.Skips {
		if s.GapThrough == 0 {
			out.skipped = append(out.skipped, s.Seq)
			out.highest = max(out.highest, s.Seq)
		}
		out.gapThrough = max(out.gapThrough, s.GapThrough)
	}
	slices.Sort(out.skipped)
	return out
}

// Highest returns a seq after which no message is left out.
func (ws *Watermarks) Highest() uint64 {
	if ws == nil {
		return 0
	}
	return ws.highest
}

// Has reports whether a message is left out. With a filter, it does that for the event of a deletion.
func (ws *Watermarks) Has(filter string, seq uint64) bool {
	return seq <= ws.Highest() && (ws.Skipped(seq, seq) > 0 || seq <= ws.Handled(filter))
}

// Skipped counts the skipped messages with the seqs from first to last, in all topics.
func (ws *Watermarks) Skipped(first, last uint64) uint64 {
	if ws == nil {
		return 0
	}
	from, _ := slices.BinarySearch(ws.skipped, first)
	to, _ := slices.BinarySearch(ws.skipped, last+1)
	return uint64(max(to-from, 0))
}

// Handled returns the seq up to which a topic is handled. For a filter with wildcards, it returns a lower bound.
func (ws *Watermarks) Handled(filter string) uint64 {
	if ws == nil {
		return 0
	}
	return ws.lowest(filter, func(*api.UnverifiedRange) bool { return false })
}

// Checked is like Handled, but stays before the ranges in which a gap may be unreported.
func (ws *Watermarks) Checked(filter string) uint64 {
	return ws.lowest(filter, func(*api.UnverifiedRange) bool { return true })
}

// Waived is like Handled, but also includes the gaps that were skipped.
func (ws *Watermarks) Waived(filter string) uint64 {
	if ws == nil {
		return 0
	}
	return max(ws.gapThrough, ws.Handled(filter))
}

// hasGap reports whether a gap was skipped, or its messages were handled before they expired.
func (ws *Watermarks) hasGap(g Gap) bool {
	inexact := strings.Contains(g.Topic, "*")
	counts := func(u *api.UnverifiedRange) bool { return inexact || g.Last <= u.Last }
	return g.Last <= max(ws.gapThrough, ws.lowest(g.Topic, counts))
}

// lowest returns a seq up to which all topics of a filter are handled. counts selects the unverified ranges that
// lower it.
//
// A topic is handled up to Since of the first watermark that matches it, and up to the seq of its slot in each
// watermark that matches.
func (ws *Watermarks) lowest(filter string, counts func(*api.UnverifiedRange) bool) (seq uint64) {
	first := uint64(math.MaxUint64) // the lowest value that a topic gets from the first watermark that matches it
	covered := false
	for _, w := range ws.watermarks {
		some, all := w.match(filter)
		if !some {
			continue
		}

		reached := w.reached(filter, counts)
		if !covered {
			first = min(first, max(w.Since, reached))
		}
		if all {
			seq = max(seq, reached)
			covered = true
		}
	}

	if first == math.MaxUint64 {
		return 0
	}
	return max(seq, first)
}

// match reports whether the watermark has some of a filter's topics, and whether it is known to have all.
func (w watermark) match(filter string) (some, all bool) {
	if !strings.Contains(filter, "*") {
		all = w.filters.Match(filter)
		return all, all
	}

	for _, own := range w.Filters {
		if topic.Covers(own, filter) {
			return true, true
		}
		some = some || topic.Overlap(own, filter)
	}
	return some, false
}

// reached returns the lowest seq of the slots that can have topics of a filter, and of their unverified ranges that
// count.
func (w watermark) reached(filter string, counts func(*api.UnverifiedRange) bool) uint64 {
	key := filter
	if w.KeyLevels > 0 {
		key = topic.Head(filter, int(w.KeyLevels))
	}

	slot := topic.SlotOf(key, len(w.Seqs), 0)
	anySlot := strings.Contains(key, "*")
	seq := w.Seqs[slot]
	if anySlot {
		seq = slices.Min(w.Seqs)
	}

	for _, u := range w.Unverified {
		if counts(u) && (anySlot || u.Slot == nil || int(*u.Slot) == slot) && overlap(u.Filter, filter) {
			seq = min(seq, u.After)
		}
	}
	return seq
}

// UnverifiedRanges returns the spans in which a later message can still reveal a gap.
func (p Position) UnverifiedRanges() []Span {
	return slices.DeleteFunc(slices.Clone(p.Spans), func(s Span) bool { return s.Version > 0 || s.Until <= p.Seq })
}

// Checked returns the seq up to which all gaps have been reported. It is before Seq while a span is open.
func (p Position) Checked() uint64 {
	seq := p.Seq
	for _, s := range p.UnverifiedRanges() {
		seq = min(seq, s.After)
	}
	return seq
}

// Share returns the slot of the subscription, and its group's watermarks.
func (v *Verifier) Share() (topic.Slot, *Watermarks) { return v.slot, v.watermarks }

// checkedByGroup returns a seq up to which the subscriber's group has dealt with all gaps in a subtree. That part needs
// no span, so the positions of a group that starts in hundreds of subtrees stay small.
func (v *Verifier) checkedByGroup(subtree string) uint64 {
	seq, known := v.gaps.checked[subtree]
	if known || v.watermarks == nil {
		return seq
	}

	seq = math.MaxUint64
	for _, own := range v.filters.Canonical() {
		part := retention.Narrow(subtree, own)
		covers := func(w watermark) bool { _, all := w.match(part); return all }
		switch {
		case part == "":
		case slices.ContainsFunc(v.watermarks.watermarks, covers):
			seq = min(seq, v.watermarks.Checked(part))
		default:
			seq = 0
		}
	}

	if v.gaps.checked == nil {
		v.gaps.checked = map[string]uint64{}
	}
	v.gaps.checked[subtree] = seq
	return seq
}

// applyWatermarks drops the gaps, events and verified records that the subscriber's group has dealt with.
func (v *Verifier) applyWatermarks(records []byte, count int) ([]byte, int) {
	if v.watermarks == nil {
		return records, count
	}

	v.gaps.found = slices.DeleteFunc(v.gaps.found, v.watermarks.hasGap)
	if v.scanned >= v.watermarks.highest {
		return records, count
	}
	v.deletions = slices.DeleteFunc(v.deletions, func(d *api.Deletion) bool { return v.watermarks.Has(d.Filter, d.Seq) })

	var kept []byte
	rest := records
	for r := range message.Records(records) {
		size := message.Stride(len(r))
		if v.watermarks.Has(v.topics.Name(r.Topic()), r.Seq()) {
			count--
		} else {
			kept = append(kept, rest[:size]...)
		}
		rest = rest[size:]
	}
	return kept, count
}
