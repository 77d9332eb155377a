package raftfsm

import (
	"cmp"
	"slices"
)

// coarseIntervals is the maximum length of the result of Numbers.Coarse.
const coarseIntervals = 200

// Numbers is an immutable set of numbers of erasures. It has the first and the last number of each interval, ascending.
// For example, the erasures 1, 2, 3 and 7 are {{1, 3}, {7, 7}}. Intervals neither overlap nor touch.
//
// Erasures are numbered from 1, and a batch of erasures lists its members in this form. Most are consecutive, but an
// old erasure can return for a second batch; see Release.
type Numbers [][2]uint64

// Has reports whether n is in the set.
func (s Numbers) Has(n uint64) bool { return s.Overlaps(Numbers{{n, n}}) }

// Overlaps reports whether the sets have a number in common.
func (s Numbers) Overlaps(other Numbers) bool {
	return slices.ContainsFunc(other, func(interval [2]uint64) bool {
		// Only the first interval of s that doesn't end before this one needs a look.
		byEnd := func(own [2]uint64, n uint64) int { return cmp.Compare(own[1], n) }
		i, _ := slices.BinarySearchFunc(s, interval[0], byEnd)
		return i < len(s) && s[i][0] <= interval[1]
	})
}

// Span returns the lowest and the highest number, or zeros.
func (s Numbers) Span() (first, last uint64) {
	if len(s) == 0 {
		return 0, 0
	}
	return s[0][0], s[len(s)-1][1]
}

// With returns a set that also has the given numbers.
func (s Numbers) With(numbers ...uint64) (out Numbers) {
	all := slices.Clone(s)
	for _, n := range numbers {
		all = append(all, [2]uint64{n, n})
	}
	slices.SortFunc(all, func(a, b [2]uint64) int { return cmp.Compare(a[0], b[0]) })

	// Merge the intervals that overlap or touch.
	for _, interval := range all {
		if _, last := out.Span(); len(out) > 0 && interval[0] <= last+1 {
			out[len(out)-1][1] = max(last, interval[1])
		} else {
			out = append(out, interval)
		}
	}
	return out
}

// Coarse returns a set of bounded size. If necessary, it adds the numbers between the lowest intervals.
// The state keeps finished batches in this form, so that their records stay small. The extra numbers can't make an
// erasure look purged, because only the queue of erasures and the unfinished batches decide that.
func (s Numbers) Coarse() Numbers {
	if len(s) <= coarseIntervals {
		return s
	}

	out := slices.Clone(s[len(s)-coarseIntervals:])
	out[0][0] = s[0][0]
	return out
}

// Without returns the numbers that aren't in the other set.
func (s Numbers) Without(other Numbers) (out Numbers) {
	for _, interval := range s {
		for len(other) > 0 && other[0][1] < interval[0] {
			other = other[1:]
		}

		// Keep what lies before each overlapping interval, and continue after it.
		for i := 0; i < len(other) && other[i][0] <= interval[1]; i++ {
			if other[i][0] > interval[0] {
				out = append(out, [2]uint64{interval[0], other[i][0] - 1})
			}
			interval[0] = other[i][1] + 1
		}
		if interval[0] <= interval[1] {
			out = append(out, interval)
		}
	}
	return out
}

// Count returns how many numbers the set has.
func (s Numbers) Count() (n uint64) {
	for _, interval := range s {
		n += interval[1] - interval[0] + 1
	}
	return n
}
