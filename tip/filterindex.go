package tip

import "sync/atomic"

// filterIndexes has an index for each watched filter, which lists exactly its messages.
//
// The problem: a partition can have the topics of thousands of subscribers. If 3,000 of them each want 0.1 % of
// bank/accounts, and each tests all its entries, then 50,000 messages per second take 150 million tests.
//
// The writer matches each message against all filters anyway, to wake their watchers. It keeps the result here, so
// the same readers visit only the 150,000 entries that they deliver. Equal filters share an index.
//
// An index begins when its filter gets its first watcher. Nobody fills in older messages: a reader finds those in the
// chains of its topics, or in the partition indexes.
//
// A message can match hundreds of filters, so the size of the ring doesn't limit these indexes. If they exceed their
// own limit, all of them lose their oldest entries, one chunk at a time. Live readers need only the newest.
type filterIndexes struct {
	index
	limit int64 // for index.bytes

	// The indexes are complete from this position on. Like generation.firstPosition, which it is never below, the writer
	// advances it before it removes anything.
	first atomic.Uint64
}

// The filter indexes may take 1/filterIndexShare of the ring's size, but at least minFilterIndexBytes. That is one
// entry for each record of 128 bytes.
const filterIndexShare, minFilterIndexBytes = 16, 4 << 20

// addMatch adds an unpublished message to the index of a filter.
func (g *generation) addMatch(filter uint32, m appended) {
	x := &g.filters
	if m.position < x.first.Load() {
		return
	}

	x.add(&g.ring, filter, m.topic, m.position)
	for x.bytes > x.limit {
		g.evictMatches(m.position + 1)
		g.recycle()
	}
}

// evictMatches removes the oldest chunk that the filter indexes cover from them. The chunk stays in the ring.
// They have no entries from the position "end" on, so they can go on there, even if that is in the same chunk.
func (g *generation) evictMatches(end uint64) {
	number := g.filters.first.Load() >> g.ring.shift
	g.filters.first.Store(min((number+1)<<g.ring.shift, end))
	g.filters.evict(&g.ring, g.ring.slot(number).Load(), &g.young.blocks)
}

// Use lets the reader find its messages in the indexes of a watcher's filters. The watcher must have the same filters
// as the reader, and stay open while the reader is used. It may be nil, but a reader can't change to another one.
func (r *Reader) Use(w *Watcher) { r.watcher = w }

// matched reports whether the reader should take its next messages from the filter indexes. head is the newest seq.
func (r *Reader) matched(head uint64) bool {
	w := r.watcher
	if w == nil || w.widened || r.method != Planned {
		return false
	}

	complete := r.scanned >= w.since && r.at >= r.gen.filters.first.Load()
	fewerMessagesThanFilters := head-r.scanned < uint64(len(w.entries))
	return complete && !fewerMessagesThanFilters
}

// gatherMatches is like gatherPartitions, for the filter indexes.
func (r *Reader) gatherMatches(head, end uint64) bool {
	x := &r.gen.filters
	r.useIndex(&x.index)
	if r.cursors == nil {
		r.cursors = make([]cursor, len(r.watcher.entries))
		for i, e := range r.watcher.entries {
			r.cursors[i] = cursor{id: e.filter.id, covered: true}
		}
	}

	r.plan.want(len(r.cursors))
	gathered := r.gather(head, end, &x.first)
	r.plan.density = unknown // these indexes say nothing about the cost of the partitions
	return gathered
}
