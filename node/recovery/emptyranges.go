package recovery

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"chorale/internal/topic"
)

// This file lets a cursor skip the parts of the stream in which none of its topics existed. If the only matching topic
// has its messages between the seqs 5,000,000 and 5,000,100, the cursor opens no file before or after them.

// Lifetime holds the seqs of a topic's first and last message.
type Lifetime struct{ First, Last uint64 }

// The search for empty ranges looks up at most minLookups topic names, plus one for each seq that it could save, and
// never more than maxLookups. That takes a millisecond or two. Larger subtrees are rarely silent.
const minLookups, maxLookups = 256, 8192

// A cursor needs a new reader after each empty range, so a short one between two messages isn't worth skipping. Such a
// range must have minEmptyRange seqs, and 1/maxEmptyRanges of the stream. Tests lower minEmptyRange.
const maxEmptyRanges = 64

var minEmptyRange uint64 = 100_000

// emptyRanges lists parts of the stream in which a set of filters matches only expired or deleted messages, or none.
// That stays true when topics are added or forgotten, or when a snapshot is restored. The zero value knows of none.
type emptyRanges struct {
	list []emptyRange // ascending; they don't touch each other
	end  uint64       // another search can only find empty ranges after this seq
}

// emptyRange is the seqs (after, last].
type emptyRange struct{ after, last uint64 }

// findEmptyRanges returns the seqs that lie outside the lifetimes of all matching topics. The caller wants to read the
// seqs (after, until], and their number limits the work. findEmptyRanges also returns how many topics it has examined.
func (s Source) findEmptyRanges(f *topic.Filters, after, until uint64) (e emptyRanges, examined int) {
	if s.Lifetimes == nil || f.AllOrdinary() || until <= after {
		return emptyRanges{end: until}, 0
	}
	topics, end, ok := s.Lifetimes(f, int(min(minLookups+min(until-after, maxLookups), maxLookups)))
	if !ok {
		return emptyRanges{end: until}, 0
	}

	e.end = min(end, s.Tip.Head()) // a position must not be ahead of the messages that readers can see
	slices.SortFunc(topics, func(a, b Lifetime) int { return cmp.Compare(a.First, b.First) })

	covered := uint64(0) // the highest last seq of the topics so far
	jumps := s.History.Jumps()
	for _, t := range topics {
		last := min(t.First-1, e.end)
		if last > covered &&
			(covered == 0 || jumps.Count(covered, last) >= max(minEmptyRange, jumps.Count(0, e.end)/maxEmptyRanges)) {
			e.list = append(e.list, emptyRange{covered, last})
		}
		covered = max(covered, t.Last)
	}

	if covered < e.end {
		e.list = append(e.list, emptyRange{covered, e.end})
	}
	return e, len(topics)
}

// next returns the next seqs after pos that are worth reading: (from, to]. If no empty range follows, to is
// math.MaxUint64.
func (e emptyRanges) next(pos uint64) (from, to uint64) {
	rest := e.list[sort.Search(len(e.list), func(i int) bool { return e.list[i].last > pos }):]
	if len(rest) > 0 && rest[0].after <= pos {
		pos, rest = rest[0].last, rest[1:]
	}
	if len(rest) == 0 {
		return pos, math.MaxUint64
	}
	return pos, rest[0].after
}

// previous returns the highest seq up to pos that isn't in an empty range, or 0.
func (e emptyRanges) previous(pos uint64) uint64 {
	i := sort.Search(len(e.list), func(i int) bool { return e.list[i].last >= pos })
	if i < len(e.list) {
		return min(pos, e.list[i].after)
	}
	return pos
}

// skipEmptyRange moves the cursor to the end of the empty range that it is in, and reports whether there was one. It
// searches for empty ranges only if the cursor would have to read the history. So a live subscription never pays for a
// search.
func (c *Cursor) skipEmptyRange() bool {
	if c.pos >= c.emptyRanges.end && c.pos+1 < c.source.Tip.First() {
		var examined int
		c.emptyRanges, examined = c.source.findEmptyRanges(c.filters, c.pos, c.historyEnd())
		c.examined += int64(examined)
	}

	from, _ := c.emptyRanges.next(c.pos)
	if c.pos < c.end {
		from = min(from, c.end)
	}
	if from == c.pos {
		return false
	}

	c.closeReader()
	c.pos = from
	return true
}
