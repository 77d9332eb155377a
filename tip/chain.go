package tip

import (
	"math"
	"sync/atomic"
	"unsafe"

	"chorale/internal/memory"
	"chorale/internal/message"
)

// chains links each record to the previous one with the same topic id. A reader of a few topics follows these links,
// and never meets the other messages of their partitions.
//
// For example, a topic has records at the positions 100, 140 and 900 of the ring. Its chain starts at 900, and has the
// links 760 and 40. The reader visits three records, even if the partition's index has thousands of entries.
type chains struct {
	pages   atomic.Pointer[[]*chainPage] // by topic id
	pending []pendingLink                // records of the current chunk; only the writer uses it
}

// chainPage holds 1 + the position of the newest record of each topic, or 0. Eviction doesn't change it, because
// positions are never reused.
type chainPage [pageLen]atomic.Uint64

// linkPage holds the links of consecutive records. A link is the distance to the previous record, but at most maxLink.
type linkPage [pageLen]uint32

const maxLink = math.MaxUint32

// pendingLink is a record that isn't in its chain yet. With many topics, each access to a chainPage is a cache miss.
// The writer links a whole batch at once, so that it doesn't wait for these misses.
type pendingLink struct {
	newest   *atomic.Uint64
	link     *uint32
	position uint64
}

func (x *chains) load() []*chainPage {
	if pages := x.pages.Load(); pages != nil {
		return *pages
	}
	return nil
}

// add notes the next record of the ring. Call flush before the record is published, and before its chunk is evicted.
func (x *chains) add(r *ring, topic uint32, seq uint64) {
	for int(topic/pageLen) >= len(x.load()) {
		more := append(x.load(), new(chainPage))
		x.pages.Store(&more)
	}

	newest := &x.load()[topic/pageLen][topic%pageLen]
	memory.Prefetch(unsafe.Pointer(newest))

	links, n := r.cur.links, seq-r.cur.first
	if links[n/pageLen] == nil {
		links[n/pageLen] = new(linkPage)
	}
	x.pending = append(x.pending, pendingLink{newest, &links[n/pageLen][n%pageLen], r.position()})
}

// flush adds the pending records to their chains.
func (x *chains) flush() {
	for _, p := range x.pending {
		// The link comes first, because a reader can follow it as soon as it sees the new position.
		*p.link = uint32(min(p.position+1-p.newest.Load(), maxLink))
		p.newest.Store(p.position + 1)
	}
	x.pending = x.pending[:0]
}

// newest returns the position of a topic's newest record, or -1. The record may be evicted, or not yet published.
func (x *chains) newest(topic uint32) int64 {
	if pages := x.load(); int(topic/pageLen) < len(pages) {
		return int64(pages[topic/pageLen][topic%pageLen].Load()) - 1
	}
	return -1
}

// follow makes all selected records up to the head one window, by following the chains of the selected topics. It gives
// up, and returns false, if another method is cheaper or if a record was evicted meanwhile.
//
// Chains lead backwards from the head. So after it has given up, follow doesn't try again until the reader has passed
// that head. Otherwise each window would follow the same links.
//
// head is the newest seq, and end is the position after it. entries is the number of index entries or records that the
// reader would otherwise test. It is converted into the numbers of lookups and links that take as long.
func (r *Reader) follow(head, end uint64, entries int) bool {
	if entries < minChained || r.at < r.unchained || end-r.at > maxWindow {
		return false
	}

	w := &r.window
	messages := int(head - r.scanned)
	w.lo, w.hi = r.at, end
	w.seq = head
	w.begin()
	if !r.followTopics(entries/entriesPerLookup, min(entries/entriesPerLink, maxLinks)) {
		w.end()
		r.unchained = end
		return false
	}

	w.bytes = int(w.hi-w.lo) * unitBytes / max(messages, 1)
	w.sort()
	r.plan.saw(messages, len(w.units))
	return true
}

// followTopics adds the records of all selected topics to the window, unless that takes more than the given numbers of
// name lookups and links.
func (r *Reader) followTopics(lookups, links int) bool {
	topics, ok := r.sel.Topics(lookups)
	if !ok || len(topics) > links {
		return false
	}

	ring, w := &r.gen.ring, &r.window
	for _, id := range topics {
		for next := r.gen.chains.newest(id); next >= int64(w.lo); links-- {
			at := uint64(next)
			c := ring.chunk(at >> ring.shift)
			if c == nil || links == 0 || at-w.lo >= maxLink { // a link of maxLink must lead out of the window
				return false
			}
			if at < w.hi { // a chain can begin after the head, because the writer has gone on
				w.units = append(w.units, uint32(at-w.lo))
			}

			n := message.Record(c.buf[(at-c.number<<ring.shift)*unitBytes:]).Seq() - c.first
			next -= int64(c.links[n/pageLen][n%pageLen])
			r.examined++
		}
	}
	return true
}
