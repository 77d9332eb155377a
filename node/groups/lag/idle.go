package lag

import (
	"time"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
)

// This file tells what retention and deletions have done after a group's positions. The leader needs that to advance
// idle slots, and a skip needs it to find the end of a gap.

// Since returns how long ago a moment of the cluster's time was.
func (mt *Measurer) Since(nanos int64) time.Duration { return time.Duration(mt.o.Now().Time - nanos) }

// tombstoneSteps limits the comparisons of filters with tombstones in one call. A retention.Audience makes and counts
// them. Beyond the limit, each tombstone is assumed to concern the group, which is the safe side.
const tombstoneSteps = 1 << 20

// Overtaken reports whether retention has passed a seq, in or near the topics of a group. The cluster doesn't remember
// all expired topics, so a subscription from there might one day report a gap that isn't one.
func (mt *Measurer) Overtaken(g Group, seq uint64) bool {
	return mt.o.Source.TrimPoints().DeletesAfter(seq, g.Filters) || mt.lastForgotten(g, seq) > seq
}

// lastForgotten returns the highest seq that a forgotten topic of a group may have had, but at least the given one.
func (mt *Measurer) lastForgotten(g Group, seq uint64) uint64 {
	tombstones := mt.o.State.TrimPoints().Deletions().ExpiredSince(seq)
	if len(tombstones) == 0 {
		return seq
	}

	audience := retention.Audience{Filters: parse(g.Filters)}
	for _, n := range tombstones {
		if n.Last > seq && (audience.Steps > tombstoneSteps || len(audience.Narrow(n)) > 0) {
			seq = n.Last
		}
	}
	return seq
}

// GapsThrough returns a seq after which no message of a group has expired.
func (mt *Measurer) GapsThrough(g Group) (seq uint64) {
	filters := parse(g.Filters)
	for _, p := range mt.o.Source.TrimPoints().List() {
		if p.Seq > seq && (p.Filter == retention.WholeStream || filters.Reaches(p.Name())) {
			seq = p.Seq - 1
		}
	}
	return mt.lastForgotten(g, seq)
}

// NextDeletions returns, for each slot, the seq of the first deletion's event after its position, or 0. It also returns
// the seq of the last event that any slot hasn't passed, even if that slot doesn't get it.
func (mt *Measurer) NextDeletions(g Group) (next []uint64, last uint64) {
	next = make([]uint64, len(g.Slots))
	after := uint64(noEnd)
	for _, s := range g.Slots {
		after = min(after, s.Position.Seq)
	}
	tombstones := mt.o.State.TrimPoints().Deletions().Since(after)
	if len(tombstones) == 0 {
		return next, 0
	}

	audience := retention.Audience{Filters: parse(g.Filters)}
	watermarks := verify.NewWatermarks(g.Watermarks)
	for _, n := range tombstones {
		events := []string{"**"}
		if audience.Steps <= tombstoneSteps {
			events = audience.Narrow(n)
		}

		for _, filter := range events {
			last = n.Seq
			if watermarks.Has(filter, n.Seq) {
				continue
			}
			audience.Steps += int64(len(g.Slots))
			for i, s := range g.Slots {
				slot := topic.Slot{Number: i, Count: len(g.Slots), KeyLevels: g.KeyLevels}
				if next[i] == 0 && n.Seq > s.Position.Seq && slot.MayHave(filter) {
					next[i] = n.Seq
				}
			}
		}
	}
	return next, last
}
