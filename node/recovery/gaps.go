package recovery

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"chorale/internal/topic"
)

// Lifetime holds the seqs of a topic's first and last message.
type Lifetime struct{ First, Last uint64 }

// The search for gaps looks up at most minLookups topic names, plus one for each seq that it could save, and never more
// than maxLookups. That takes a millisecond or two. Larger subtrees are rarely silent.
const minLookups, maxLookups = 256, 8192

// A cursor needs a new reader after each gap, so a short gap between two messages isn't worth skipping. Such a gap must
// have minGap seqs, and 1/maxGaps of the stream. Tests lower minGap.
const maxGaps = 64

var minGap uint64 = 100_000

// gaps lists parts of the stream in which a set of filters matches only deleted messages, or none. That stays true when
// topics are added or forgotten, or when a snapshot is restored. The zero value knows of no gaps.
type gaps struct {
	list []gap  // ascending; they don't touch each other
	end  uint64 // another search can only find gaps after this seq
}

// gap is the seqs (after, last].
type gap struct{ after, last uint64 }

// findGaps returns the seqs that lie outside the lifetimes of all matching topics. The caller wants to read the seqs
// (after, until], and their number limits the work. findGaps also returns how many topics it has examined.
func (s Source) findGaps(f *topic.Filters, after, until uint64) (g gaps, examined int) {
	if s.Lifetimes == nil || f.AllOrdinary() || until <= after {
		return gaps{end: until}, 0
	}
	topics, end, ok := s.Lifetimes(f, int(min(minLookups+min(until-after, maxLookups), maxLookups)))
	if !ok {
		return gaps{end: until}, 0
	}
	g.end = min(end, s.Tip.Head()) // a position must not be ahead of the messages that readers can see
	slices.SortFunc(topics, func(a, b Lifetime) int { return cmp.Compare(a.First, b.First) })
	covered, jumps := uint64(0), s.History.Jumps()
	for _, t := range topics {
		last := min(t.First-1, g.end)
		if last > covered && (covered == 0 || jumps.Count(covered, last) >= max(minGap, jumps.Count(0, g.end)/maxGaps)) {
			g.list = append(g.list, gap{covered, last})
		}
		covered = max(covered, t.Last)
	}
	if covered < g.end {
		g.list = append(g.list, gap{covered, g.end})
	}
	return g, len(topics)
}

// next returns the next seqs after pos that are worth reading: (from, to]. If no gap follows, to is math.MaxUint64.
func (g gaps) next(pos uint64) (from, to uint64) {
	rest := g.list[sort.Search(len(g.list), func(i int) bool { return g.list[i].last > pos }):]
	if len(rest) > 0 && rest[0].after <= pos {
		pos, rest = rest[0].last, rest[1:]
	}
	if len(rest) == 0 {
		return pos, math.MaxUint64
	}
	return pos, rest[0].after
}

// previous returns the highest seq up to pos that isn't in a gap, or 0.
func (g gaps) previous(pos uint64) uint64 {
	i := sort.Search(len(g.list), func(i int) bool { return g.list[i].last >= pos })
	if i < len(g.list) {
		return min(pos, g.list[i].after)
	}
	return pos
}

// skipGap moves the cursor to the end of the gap that it is in, and reports whether there was one. It searches for gaps
// only if the cursor would have to read the history. So a live subscription never pays for a search.
func (c *Cursor) skipGap() bool {
	if c.pos >= c.gaps.end && c.pos+1 < c.source.Tip.First() {
		var examined int
		c.gaps, examined = c.source.findGaps(c.filters, c.pos, c.historyEnd())
		c.examined += int64(examined) // so that read quotas limit this work
	}
	from, _ := c.gaps.next(c.pos)
	if c.pos < c.end {
		from = min(from, c.end)
	}
	if from == c.pos {
		return false
	}
	c.leaveHistory()
	c.tip = nil
	c.pos = from
	return true
}
