package scan

import (
	"cmp"
	"slices"
	"sync"
)

// A large reader sorts each block several times: by seq to plan windows, and by offset to read it. A block can have
// only 25 messages, so this file has a radix sort for them.

// The functions below are keys for sortBlocks.

func byFirst(e extent) uint64 { return uint64(e.First) }
func byLast(e extent) uint64  { return uint64(e.Last) }

// inFileOrder sorts by file, and then by offset.
func inFileOrder(e extent) uint64 { return uint64(e.part.number)<<44 | uint64(e.Off) }

// leastRadixSort is the length from which a radix sort is faster than comparing.
const leastRadixSort = 64

// sortItem stands for a block while it is sorted. Unlike an extent, it has no pointers to follow, or to report to the
// garbage collector when it moves.
type sortItem struct {
	key   uint64
	index int
}

var sortBuffers = sync.Pool{New: func() any { return new([]sortItem) }}

// sortBlocks sorts blocks by a key.
func sortBlocks(blocks []extent, key func(extent) uint64) {
	n := len(blocks)
	if n < leastRadixSort {
		slices.SortFunc(blocks, func(a, b extent) int { return cmp.Compare(key(a), key(b)) })
		return
	}

	buffer := sortBuffers.Get().(*[]sortItem)
	defer sortBuffers.Put(buffer)
	*buffer = slices.Grow((*buffer)[:0], 2*n)
	items := (*buffer)[:n]
	for i, e := range blocks {
		items[i] = sortItem{key(e), i}
	}
	items = radixSort(items, (*buffer)[n:2*n])

	// Move each block once, by following the cycles of the permutation.
	for start := range items {
		at, first := start, blocks[start]
		for items[at].index != start {
			from := items[at].index
			blocks[at], items[at].index = blocks[from], at
			at = from
		}
		blocks[at], items[at].index = first, at
	}
}

// sortRefs sorts the refs of a window.
func sortRefs(refs []uint64) {
	n := len(refs)
	if n < 2*leastRadixSort {
		slices.Sort(refs)
		return
	}

	buffer := sortBuffers.Get().(*[]sortItem)
	defer sortBuffers.Put(buffer)
	*buffer = slices.Grow((*buffer)[:0], 2*n)
	items := (*buffer)[:n]
	for i, ref := range refs {
		items[i] = sortItem{ref >> 32, int(uint32(ref))}
	}
	for i, x := range radixSort(items, (*buffer)[n:2*n]) {
		refs[i] = x.key<<32 | uint64(uint32(x.index))
	}
}

// radixSort sorts by one byte of the keys after the other, from the lowest. The result is items or spare, which must
// have the same length.
func radixSort(items, spare []sortItem) []sortItem {
	differing, sorted := uint64(0), true
	for i, x := range items[1:] {
		differing |= x.key ^ items[i].key
		sorted = sorted && items[i].key <= x.key
	}

	for shift := 0; !sorted && differing>>shift != 0; shift += 8 {
		if byte(differing>>shift) == 0 {
			continue
		}

		var next [257]int // for each value of the byte, where its next item goes
		for _, x := range items {
			next[int(byte(x.key>>shift))+1]++
		}
		for i := range 256 {
			next[i+1] += next[i]
		}
		for _, x := range items {
			place := &next[byte(x.key>>shift)]
			spare[*place] = x
			*place++
		}
		items, spare = spare, items
	}
	return items
}
