package groups

import (
	"cmp"
	"slices"
	"time"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica/registers"
)

// This file records where the topics of a group begin, if the positions of its slots can't say that.
//
// A group that starts at the oldest message begins at another seq in each subtree with a retention policy. What had
// expired before is no gap, but all that expires later is one. A position with hundreds of starts would make
// each commit large, and it has no room for those of a filter that is added later.
//
// So the group keeps such a start once, as a watermark without slots: a topic begins after Since of the first watermark
// that matches it. Say a group of a/** is at seq 900, and adds b/**, whose oldest message is 100, while b/x/** has
// expired up to 500. Its watermarks are then: a/** at 900, b/x/** since 500, and both filters since 99.

// maxStartsBytes limits the starts in a group's register. Further ones stay in the positions of the slots. If they
// belong to an added filter, they are left out, and such a subtree has a gap where it has expired.
const maxStartsBytes = 48 << 10

// FindStart returns the position at which filters begin that are added to a group.
type FindStart func(added []string) (verify.Position, error)

func (w Watermark) isStart() bool { return w.Layout.Slots == 0 }

// startAt returns the position for the slots of a group without watermarks that starts at p.
func (g *Group) startAt(p verify.Position, now time.Duration) verify.Position {
	return p.SplitStarts(func(starts []retention.TrimPoint) []retention.TrimPoint {
		return g.addStarts(g.Filters, p.Seq, starts, now)
	})
}

// startAdded prepares the filters of the next layout that the group has never read, and returns the seq after which
// they begin. If find is nil, that is the beginning of the stream.
func (g *Group) startAdded(next Layout, find FindStart, now time.Duration) (since uint64, err error) {
	added := slices.DeleteFunc(slices.Clone(next.Filters), func(filter string) bool {
		covers := func(own string) bool { return topic.Covers(own, filter) }
		return slices.ContainsFunc(g.Watermarks, func(w Watermark) bool {
			return !w.isStart() && slices.ContainsFunc(w.Layout.Filters, covers)
		})
	})
	if len(added) == 0 || find == nil {
		return 0, nil
	}

	p, err := find(added)
	g.addStarts(added, p.Seq, p.History.Pinned.List(), now)
	return p.Seq, err
}

// addStarts appends a watermark for each subtree of the filters that begins later than after the seq "since".
// It returns the starts that don't fit.
func (g *Group) addStarts(
	filters []string, since uint64, starts []retention.TrimPoint, now time.Duration,
) (left []retention.TrimPoint) {
	// A subtree inside another one starts later, and must be the first to match its topics.
	starts = slices.Clone(starts)
	slices.SortStableFunc(starts, func(a, b retention.TrimPoint) int { return cmp.Compare(b.Seq, a.Seq) })

	g.Watermarks = slices.Clip(g.Watermarks)
	room := maxStartsBytes - len(registers.Encode(g.Watermarks))
	for _, start := range starts {
		w := Watermark{Since: start.Seq - 1, Seqs: []uint64{0}, Used: now}
		for _, filter := range filters {
			if part := topic.Intersect(filter, start.Filter); part != "" {
				w.Layout.Filters = append(w.Layout.Filters, part)
			}
		}

		switch size := len(registers.Encode(w)) + len(","); {
		case w.Since <= since || w.Layout.Filters == nil:
		case size > room:
			left = append(left, start)
		default:
			g.Watermarks = append(g.Watermarks, w)
			room -= size
		}
	}
	return left
}
