package groups

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica/registers"
)

const (
	maxWatermarks = 16
	// maxUnverifiedBytes limits the unverified ranges of a watermark. Beyond it, one stands for all.
	maxUnverifiedBytes = 6 << 10
	// keepDropped is how long a group remembers where it has stopped in topics that it no longer reads.
	keepDropped = 7 * 24 * time.Hour
)

// Watermark keeps the positions that the slots had under one layout (filters, number of slots and key levels).
//
// The problem: a new layout moves topics between slots, so a new slot has topics that were handled up to different
// seqs. Starting at the highest of them would lose messages. Starting at the lowest would repeat messages, and store
// their outputs twice.
//
// The rule: all new slots start at the lowest position. Their subscriptions leave out a message if a watermark shows
// that its topic's former slot had passed it.
//
// For example, two slots are at 100 and 900, and the group changes to four. All four start at 100. They deliver the
// first old slot's topics from 101 on, and the second one's from 901 on.
//
// node/groups/DESIGN.md says why the group doesn't wait for its slots to reach one seq instead.
// A watermark whose layout has no slots only says where a subtree begins; see starts.go.
type Watermark struct {
	Layout     Layout            `json:"layout"`
	Since      uint64            `json:"since,omitzero"` // topics that are new in the layout begin after this seq
	Seqs       []uint64          `json:"seqs"`           // the position of each slot
	Unverified []UnverifiedRange `json:"unverified,omitempty"`
	Used       time.Duration     `json:"used"` // the cluster's uptime when the group last had or planned the layout
}

func (w Watermark) highest() uint64 { return max(w.Since, slices.Max(w.Seqs)) }

// lowest returns the seq up to which all slots have dealt with all messages and gaps.
func (w Watermark) lowest() uint64 {
	seq := slices.Min(w.Seqs)
	for _, u := range w.Unverified {
		seq = min(seq, u.After)
	}
	return seq
}

// UnverifiedRange is a range in which a gap may be unreported; see api.UnverifiedRange.
// A slot has passed these expired seqs without knowing yet whether it has missed messages there. The new slots start
// before the range, so that a change of the layout hides no gap.
type UnverifiedRange struct {
	Slot   *uint32 `json:"slot,omitzero"`
	Filter string  `json:"filter"`
	After  uint64  `json:"after"`
	Last   uint64  `json:"last"`
}

// merge returns a range that covers all.
func merge(unverified []UnverifiedRange) UnverifiedRange {
	all := unverified[0]
	all.Slot = nil
	for _, u := range unverified {
		all.After, all.Last = min(all.After, u.After), max(all.Last, u.Last)
		if u.Filter != all.Filter {
			all.Filter = retention.WholeStream
		}
	}
	return all
}

// useWatermark returns the watermark of a layout, which the caller may change. If there is none, it adds one.
func (g *Group) useWatermark(l Layout, since uint64, now time.Duration) *Watermark {
	g.Watermarks = slices.Clone(g.Watermarks)
	i := slices.IndexFunc(g.Watermarks, func(w Watermark) bool { return w.Layout.equal(l) })
	if i < 0 {
		i = len(g.Watermarks)
		g.Watermarks = append(g.Watermarks, Watermark{Layout: l, Since: since, Seqs: make([]uint64, l.Slots)})
	}
	g.Watermarks[i].Used = now
	return &g.Watermarks[i]
}

// raiseWatermark records the positions of the slots in the watermark of the group's layout, and returns it.
func (g *Group) raiseWatermark(slots []Slot, now time.Duration) Watermark {
	w := g.useWatermark(g.layout(), 0, now)
	w.Seqs = slices.Clone(w.Seqs)

	// An unverified range stays until its slots have checked all of it.
	w.Unverified = slices.DeleteFunc(slices.Clone(w.Unverified), func(u UnverifiedRange) bool {
		concerned := slots
		if u.Slot != nil {
			concerned = slots[*u.Slot:][:1]
		}
		return !slices.ContainsFunc(concerned, func(s Slot) bool { return s.Position.Checked() < u.Last })
	})

	for i, s := range slots {
		for _, span := range s.Position.UnverifiedRanges() {
			if after := max(span.After, w.Seqs[i]); after < span.Last {
				w.Unverified = append(w.Unverified,
					UnverifiedRange{Slot: new(uint32(i)), Filter: span.Filter, After: after, Last: span.Last})
			}
		}
		w.Seqs[i] = max(w.Seqs[i], s.Position.Seq)
	}

	if len(registers.Encode(w.Unverified)) > maxUnverifiedBytes {
		w.Unverified = []UnverifiedRange{merge(w.Unverified)}
	}
	return *w
}

// prepareWatermarks makes sure that the next layout has a watermark, which says where its new topics begin.
func (g *Group) prepareWatermarks(slots []Slot, next Layout, find FindStart, now time.Duration) error {
	g.dropWatermarks(g.raiseWatermark(slots, now), now)
	since, err := g.startAdded(next, find, now)
	if err != nil {
		return err
	}

	g.useWatermark(next, since, now)
	if layouts := slices.DeleteFunc(slices.Clone(g.Watermarks), Watermark.isStart); len(layouts) > maxWatermarks {
		return fmt.Errorf("%w: the filters, slots or key levels of %s have changed %d times while the group was behind: "+
			"let it catch up before the next change, and see chorale groups show",
			ErrFull, g.Name, maxWatermarks)
	}
	return nil
}

// dropWatermarks drops what the current watermark makes needless, once it is above all others. The watermarks with
// topics that the group no longer reads only go together: a lower one that stayed would repeat messages.
func (g *Group) dropWatermarks(current Watermark, now time.Duration) {
	low := current.lowest()
	former := func(w Watermark) bool { return !w.Layout.equal(current.Layout) }
	above := func(w Watermark) bool { return former(w) && w.highest() > low }
	if current.Since > low || slices.ContainsFunc(g.Watermarks, above) {
		return
	}

	g.Watermarks = slices.DeleteFunc(g.Watermarks, func(w Watermark) bool {
		return w.isStart() || (former(w) && !g.hasDropped(w))
	})

	recent := func(w Watermark) bool { return former(w) && now-w.Used < keepDropped }
	if len(g.Watermarks) >= maxWatermarks || !slices.ContainsFunc(g.Watermarks, recent) {
		g.Watermarks = []Watermark{current}
	}
}

// hasDropped reports whether a watermark has topics that the group no longer reads.
func (g Group) hasDropped(w Watermark) bool {
	return slices.ContainsFunc(w.Layout.Filters, func(filter string) bool {
		return !slices.ContainsFunc(g.Filters, func(own string) bool { return topic.Covers(own, filter) })
	})
}

// keepAfterSeek appends those earlier watermarks that have dropped topics, so that a filter that is added again doesn't
// repeat all its messages. They end at seq, where the seek has put the slots, or they would hide messages from those.
func (g *Group) keepAfterSeek(earlier []Watermark, seq uint64) {
	for _, w := range earlier {
		if unused := slices.Max(w.Seqs) == 0; unused || !g.hasDropped(w) {
			continue
		}

		kept := Watermark{Layout: w.Layout, Since: min(w.Since, seq), Used: w.Used}
		for _, reached := range w.Seqs {
			kept.Seqs = append(kept.Seqs, min(reached, seq))
		}
		for _, u := range w.Unverified {
			u.Last = min(u.Last, seq)
			if u.After < u.Last {
				kept.Unverified = append(kept.Unverified, u)
			}
		}
		g.Watermarks = append(g.Watermarks, kept)
	}
}

// startAfter returns the position at which all slots of a new layout begin.
func (g Group) startAfter(former []Slot) verify.Position {
	watermarks := verify.NewWatermarks(&api.Watermarks{Watermarks: g.describeWatermarks()})
	seq := uint64(math.MaxUint64)
	for _, filter := range g.Filters {
		seq = min(seq, watermarks.Checked(filter))
	}

	p := slices.MinFunc(former, func(a, b Slot) int { return cmp.Compare(a.Position.Seq, b.Position.Seq) }).Position
	p.Spans = nil // the slots find them again
	return p.At(seq)
}

func (g Group) describeWatermarks() (out []*api.Watermark) {
	for _, w := range g.Watermarks {
		one := &api.Watermark{Filters: w.Layout.Filters, KeyLevels: uint32(w.Layout.KeyLevels), Since: w.Since, Seqs: w.Seqs}
		for _, u := range w.Unverified {
			one.Unverified = append(one.Unverified,
				&api.UnverifiedRange{Slot: u.Slot, Filter: u.Filter, After: u.After, Last: u.Last})
		}
		out = append(out, one)
	}
	return out
}

// formerWatermarks returns what the slots of other layouts have handled after a seq, or nil.
//
// It has only what no subscription of a current lease delivers. So it lacks the watermark of the current layout, which
// rises when a change is planned, and can then pass a message that was deleted while a member handles it. It also lacks
// Since, which a planned layout can set to the end of the stream.
func (g Group) formerWatermarks(after uint64) *verify.Watermarks {
	var former []*api.Watermark
	for _, w := range g.Watermarks {
		if l := w.Layout; slices.Max(w.Seqs) > after && !l.equal(g.layout()) {
			former = append(former, &api.Watermark{Filters: l.Filters, KeyLevels: uint32(l.KeyLevels), Seqs: w.Seqs})
		}
	}

	if former == nil {
		return nil
	}
	return verify.NewWatermarks(&api.Watermarks{Watermarks: former})
}

// WatermarksAfter returns what the group has dealt with after the positions of the given slots, or nil.
func (g Group) WatermarksAfter(slots ...Slot) *api.Watermarks {
	after := uint64(math.MaxUint64)
	for _, s := range slots {
		after = min(after, s.Position.Checked())
	}

	var out api.Watermarks
	if slices.ContainsFunc(g.Watermarks, func(w Watermark) bool { return w.highest() > after }) {
		out.Watermarks = g.describeWatermarks()
	}
	for _, s := range g.Skips {
		if s.GapThrough > after || (s.GapThrough == 0 && s.Seq > after) {
			out.Skips = append(out.Skips, s.Describe())
		}
	}

	if out.Watermarks == nil && out.Skips == nil {
		return nil
	}
	return &out
}
