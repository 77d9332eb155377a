package format

import (
	"cmp"
	"errors"
	"slices"
	"sort"
)

// The time index says which seqs of a file have which time. Without it, a search would have to read a whole row group,
// because the blocks of quiet topics all span the same times. The messages of a log entry share their time, so a busy
// stream needs few entries. The index follows from the file's records, and keeps nothing of deleted ones.

const (
	// A leaf or a page ends when it has reached this size.
	timeLeafBytes, timePageBytes = 1 << 10, 64 << 10
	// sortedTimes is about how many times a writer collects before it sorts and encodes them. That limits its memory.
	// In return, the times of some pages overlap.
	sortedTimes = 1 << 17
)

// Instant is an entry of the time index: the first and the last record with one time.
type Instant struct {
	Time        int64
	First, Last uint32 // seqs, relative to Header.First
}

// TimePage describes a page of the time index.
type TimePage struct {
	Page
	First, Last         uint32 // its lowest and highest seq, relative to Header.First
	FirstTime, LastTime int64
}

// timeWriter builds the time index.
type timeWriter struct {
	indexWriter
	written []TimePage
	pending []Instant
	places  map[int64]int // index in pending, by time
	last    int           // index in pending of the previous record's time
}

// add adds a record. Records can come in any order.
func (w *timeWriter) add(seq uint32, time int64) {
	if len(w.pending) == 0 || w.pending[w.last].Time != time {
		place, known := w.places[time]
		if !known {
			place = len(w.pending)
			w.places[time] = place
			w.pending = append(w.pending, Instant{time, seq, seq})
		}
		w.last = place
	}

	x := &w.pending[w.last]
	x.First = min(x.First, seq)
	x.Last = max(x.Last, seq)
	if len(w.pending) == sortedTimes {
		w.flush()
	}
}

// flush encodes the pending entries.
func (w *timeWriter) flush() {
	slices.SortFunc(w.pending, func(a, b Instant) int { return cmp.Compare(a.Time, b.Time) })

	var leaf []byte
	for rest := w.pending; len(rest) > 0; {
		first, before := rest[0], Instant{}
		for len(rest) > 0 && len(w.body) < timePageBytes {
			before = Instant{Time: rest[0].Time}
			key := numberKey(before.Time)
			for leaf = leaf[:0]; len(rest) > 0 && len(leaf) < timeLeafBytes; rest = rest[1:] {
				leaf = appendInstant(leaf, before, rest[0])
				before = rest[0]
			}
			w.addLeaf(key, leaf)
		}
		w.written = append(w.written, TimePage{w.endPage(), first.First, before.Last, first.Time, before.Time})
	}

	w.pending = w.pending[:0]
	clear(w.places)
}

// appendInstant encodes x as its difference from the entry before. The low bit of the gap says that a length follows.
func appendInstant(b []byte, before, x Instant) []byte {
	elapsed, gap := uint64(x.Time-before.Time), uint64(x.First-before.Last)<<1
	if x.First == x.Last {
		return appendUvarints(b, elapsed, gap)
	}
	return appendUvarints(b, elapsed, gap|1, uint64(x.Last-x.First))
}

// LeavesAround returns the leaves of a page of the time index that have the last entry before a time, and the next one.
func LeavesAround(leaves []Leaf, time int64) []int {
	later := sort.Search(len(leaves), func(i int) bool { return leaves[i].number() >= time })
	if later == 0 || later == len(leaves) {
		return []int{max(later-1, 0)}
	}
	return []int{later - 1, later}
}

// EachInstant passes the entries of a leaf of the time index to the callback, given the bytes of the leaf.
func (f *File) EachInstant(l Leaf, b []byte, take func(Instant)) error {
	x := Instant{Time: l.number()}
	for len(b) > 0 {
		var n [3]uint64
		rest, ok := takeUvarints(b, n[:2])
		if ok && n[1]&1 == 1 {
			rest, ok = takeUvarints(rest, n[2:])
		}

		x.Time += int64(n[0])
		x.First = x.Last + uint32(n[1]>>1)
		x.Last = x.First + uint32(n[2])
		if !ok || x.First > x.Last || uint64(x.Last) > f.Header.Last-f.Header.First {
			return f.Damage(l.Off, errors.New("an entry of the time index is malformed"))
		}
		take(x)
		b = rest
	}
	return nil
}
