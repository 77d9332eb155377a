// Package radix sorts the positions of records with a radix sort. The tip uses it to merge many partition indexes. The
// cost per message is a few nanoseconds and doesn't depend on the number of indexes. A heap takes longer than copying
// the messages, because the processor predicts only half of its comparisons; see chorale bench merge.
package radix

const (
	// The sort ignores this many low bits, because positions differ by at least MinDistance.
	lowBits = 2
	// MinDistance is the smallest allowed difference between two positions.
	MinDistance = 1 << lowBits

	digitBits = 11
	digit     = 1<<digitBits - 1

	// TwoDigits is the largest span (see Sort) that takes two passes instead of three.
	TwoDigits = 1 << (lowBits + 2*digitBits)

	// Insertion sort is faster for up to this many positions.
	short = 48
)

// Sorter sorts positions and reuses its memory. The zero value is ready to use. It is not safe for
// concurrent use.
type Sorter struct {
	counts [3][1 << digitBits]uint32
	buf    []uint32
}

// Sort sorts positions in ascending order. Every position must be less than span.
func (s *Sorter) Sort(a []uint32, span uint64) {
	if len(a) <= short {
		insertion(a)
		return
	}

	if cap(s.buf) < len(a) {
		s.buf = make([]uint32, len(a)+len(a)/4)
	}
	buf := s.buf[:len(a)]

	low := &s.counts[0]
	middle := &s.counts[1]
	high := &s.counts[2]
	clear(low[:])
	clear(middle[:])
	for _, p := range a {
		low[p>>lowBits&digit]++
		middle[p>>(lowBits+digitBits)&digit]++
	}

	// The least significant digit comes first. Each pass is stable, so it keeps the order of the passes before it.
	distribute(buf, a, low, lowBits)
	distribute(a, buf, middle, lowBits+digitBits)
	if span <= TwoDigits {
		return
	}

	clear(high[:])
	for _, p := range a {
		high[p>>(lowBits+2*digitBits)]++
	}
	distribute(buf, a, high, lowBits+2*digitBits)
	copy(a, buf)
}

// distribute copies src to dst, sorted by one digit. counts[d] must be the number of positions whose digit is d.
func distribute(dst, src []uint32, counts *[1 << digitBits]uint32, shift uint) {
	// Turn each count into the index at which that digit's positions begin.
	sum := uint32(0)
	for i, n := range counts {
		counts[i] = sum
		sum += n
	}

	for _, p := range src {
		at := &counts[p>>shift&digit]
		dst[*at] = p
		*at++
	}
}

func insertion(a []uint32) {
	for i := 1; i < len(a); i++ {
		p, j := a[i], i
		for ; j > 0 && a[j-1] > p; j-- {
			a[j] = a[j-1]
		}
		a[j] = p
	}
}
