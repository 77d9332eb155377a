package verify

import (
	"math"
	"slices"
	"strings"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
)

// Passed answers what a group has dealt with after the position of a slot; see api.Passed. A nil *Passed has nothing.
// It is immutable.
type Passed struct {
	floors     []floor
	skipped    []uint64 // sorted
	gapThrough uint64
	highest    uint64
}

type floor struct {
	*api.Floor
	filters *topic.Filters
}

// NewPassed returns nil if p is nil.
func NewPassed(p *api.Passed) *Passed {
	if p == nil {
		return nil
	}
	out := new(Passed)
	for _, f := range p.Floors {
		filters, err := topic.ParseFilters(f.Filters...)
		if err != nil || len(f.Seqs) == 0 { // no group has such a layout
			continue
		}
		out.floors = append(out.floors, floor{f, filters})
		out.highest = max(out.highest, f.Since, slices.Max(f.Seqs))
	}
	for _, s := range p.Skips {
		if s.GapThrough == 0 {
			out.skipped = append(out.skipped, s.Seq)
			out.highest = max(out.highest, s.Seq)
		}
		out.gapThrough = max(out.gapThrough, s.GapThrough)
	}
	slices.Sort(out.skipped)
	return out
}

// Highest returns a seq after which no message is passed.
func (p *Passed) Highest() uint64 {
	if p == nil {
		return 0
	}
	return p.highest
}

// Has reports whether a message is passed. With a filter, it does that for the event of a deletion.
func (p *Passed) Has(filter string, seq uint64) bool {
	return seq <= p.Highest() && (p.Skipped(seq, seq) > 0 || seq <= p.Handled(filter))
}

// Skipped counts the skipped messages with the seqs from first to last, in all topics.
func (p *Passed) Skipped(first, last uint64) uint64 {
	if p == nil {
		return 0
	}
	from, _ := slices.BinarySearch(p.skipped, first)
	to, _ := slices.BinarySearch(p.skipped, last+1)
	return uint64(max(to-from, 0))
}

// Handled returns the seq up to which a topic is handled. For a filter with wildcards, it returns a lower bound.
func (p *Passed) Handled(filter string) uint64 {
	if p == nil {
		return 0
	}
	return p.lowest(filter, func(*api.Doubt) bool { return false })
}

// Checked is like Handled, but stays before the ranges in which a gap may be unreported.
func (p *Passed) Checked(filter string) uint64 {
	return p.lowest(filter, func(*api.Doubt) bool { return true })
}

// Waived is like Handled, but also includes the gaps that were skipped.
func (p *Passed) Waived(filter string) uint64 {
	if p == nil {
		return 0
	}
	return max(p.gapThrough, p.Handled(filter))
}

// hasGap reports whether a gap was skipped, or its messages were handled before they expired.
func (p *Passed) hasGap(g Gap) bool {
	inexact := strings.Contains(g.Topic, "*")
	return g.Last <= max(p.gapThrough, p.lowest(g.Topic, func(d *api.Doubt) bool { return inexact || g.Last <= d.Last }))
}

func (p *Passed) lowest(filter string, counts func(*api.Doubt) bool) (seq uint64) {
	first := uint64(math.MaxUint64) // the lowest value that a topic gets from the first floor that matches it
	covered := false
	for _, f := range p.floors {
		some, all := f.match(filter)
		if !some {
			continue
		}
		reached := f.reached(filter, counts)
		if !covered {
			first = min(first, max(f.Since, reached))
		}
		if all {
			seq, covered = max(seq, reached), true
		}
	}
	if first == math.MaxUint64 {
		return 0
	}
	return max(seq, first)
}

// match reports whether the floor has some of a filter's topics, and whether it is known to have all.
func (f floor) match(filter string) (some, all bool) {
	if !strings.Contains(filter, "*") {
		all = f.filters.Match(filter)
		return all, all
	}
	for _, own := range f.Filters {
		if topic.Covers(own, filter) {
			return true, true
		}
		some = some || topic.Overlap(own, filter)
	}
	return some, false
}

// reached returns the lowest seq of the slots that can have topics of a filter, and of their doubts that count.
func (f floor) reached(filter string, counts func(*api.Doubt) bool) uint64 {
	key := filter
	if f.KeyLevels > 0 {
		key = topic.Head(filter, int(f.KeyLevels))
	}
	slot, anySlot := topic.SlotOf(key, len(f.Seqs), 0), strings.Contains(key, "*")
	seq := f.Seqs[slot]
	if anySlot {
		seq = slices.Min(f.Seqs)
	}
	for _, d := range f.Doubts {
		if counts(d) && (anySlot || d.Slot == nil || int(*d.Slot) == slot) && overlap(d.Filter, filter) {
			seq = min(seq, d.After)
		}
	}
	return seq
}

// Doubts returns the spans in which a later message can still reveal a gap.
func (p Position) Doubts() []Span {
	return slices.DeleteFunc(slices.Clone(p.Spans), func(s Span) bool { return s.Version > 0 || s.Until <= p.Seq })
}

// Checked returns the seq up to which all gaps have been reported. It is before Seq while a span is open.
func (p Position) Checked() uint64 {
	seq := p.Seq
	for _, s := range p.Doubts() {
		seq = min(seq, s.After)
	}
	return seq
}

// Share returns the slot of the subscription, and what its group has passed.
func (v *Verifier) Share() (topic.Slot, *Passed) { return v.slot, v.passed }

// leaveOutPassed drops the gaps, events and verified records that the subscriber's group has dealt with.
func (v *Verifier) leaveOutPassed(records []byte, count int) ([]byte, int) {
	if v.passed == nil {
		return records, count
	}
	v.gaps.found = slices.DeleteFunc(v.gaps.found, v.passed.hasGap)
	if v.scanned >= v.passed.highest {
		return records, count
	}
	v.deletions = slices.DeleteFunc(v.deletions, func(d *api.Deletion) bool { return v.passed.Has(d.Filter, d.Seq) })
	var kept []byte
	rest := records
	for r := range message.Records(records) {
		size := message.Stride(len(r))
		if v.passed.Has(v.topics.Name(r.Topic()), r.Seq()) {
			count--
		} else {
			kept = append(kept, rest[:size]...)
		}
		rest = rest[size:]
	}
	return kept, count
}
