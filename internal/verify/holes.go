package verify

import (
	"math/bits"
	"sort"
	"unsafe"
)

// holes lists ranges of seqs that a subscription has passed without a message. Normally, other topics have those seqs.
// If the prev of a message points into a hole, a message is missing. This check needs no memory per topic.
// The verifier normally compares prev with the topic's last seq. It needs the holes after it has dropped those seqs,
// which it does when it has seen too many topics.
//
// A reader of the whole stream has hardly any holes, so it keeps all, and finds every broken link among any number of
// topics. A reader of scattered messages can't keep all holes in bounded memory. It keeps the newest ones, because most
// links are short. It also keeps the longest ones, because a node that skips a block or a file leaves a long hole.
type holes struct {
	list []hole // ascending
	last uint64 // the newest verified seq
	// limit is 0 while the subscription has so few topics that it may never need the holes. It then records only the
	// first minHoles, which costs next to nothing.
	limit int
}

const minHoles = 16

type hole struct{ first, last uint64 }

// class returns the logarithm of the hole's length.
func (h hole) class() int { return bits.Len64(h.last - h.first) }

func (h *holes) bytes() int64 { return int64(cap(h.list)) * int64(unsafe.Sizeof(hole{})) }

// pass records the seq of the next message.
func (h *holes) pass(seq uint64) {
	if seq > h.last+1 && (h.limit > 0 || len(h.list) < minHoles) {
		if len(h.list) >= max(h.limit, minHoles) {
			h.halve()
		}
		h.list = append(h.list, hole{h.last + 1, seq - 1})
	}
	h.last = seq
}

// halve keeps the newest quarter of the holes, and as many of the longest others. Within a class, it prefers new ones.
func (h *holes) halve() {
	quarter := len(h.list) / 4
	older, newest := h.list[:len(h.list)-quarter], h.list[len(h.list)-quarter:]

	var surplus [65]int // how many holes of each class to drop
	for _, x := range older {
		surplus[x.class()]++
	}
	left := len(older) - quarter
	for class, count := range surplus {
		surplus[class] = min(count, left)
		left -= surplus[class]
	}

	kept := older[:0]
	for _, x := range older {
		if surplus[x.class()] > 0 {
			surplus[x.class()]--
		} else {
			kept = append(kept, x)
		}
	}
	h.list = append(kept, newest...)
}

// has reports whether a seq is in one of the holes that are kept.
func (h *holes) has(seq uint64) bool {
	i := sort.Search(len(h.list), func(i int) bool { return h.list[i].last >= seq })
	return i < len(h.list) && h.list[i].first <= seq
}
