package tip

import (
	"cmp"
	"container/list"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"chorale/internal/topic"
	"chorale/internal/wait"
)

// This file lets a subscriber that has caught up sleep until one of its own topics gets a message. Otherwise every
// message would wake every subscriber. The writer looks up each topic in a trie of all filters, and marks the matching
// watchers with the range of seqs that they must read.
//
// For example, a watcher sleeps at seq 100, and 5,000 is its next match. It wakes up and skips to 4,999, even if the
// ring has evicted the messages in between.

// Watcher waits for messages that match a set of filters, and sleeps through all others. It is not
// safe for concurrent use.
type Watcher struct {
	all     *watchers
	wake    wait.Signal
	entries []entry

	// Unless a filter was widened, the indexes of the entries have exactly the matching messages after the seq since.
	widened bool
	since   uint64

	// The range [first, last] includes all unread matching messages up to all.head. If there are none, first may be 0.
	// Each watcher has its own mutex. With a shared mutex, the writer would have to wait for thousands of woken readers.
	mu          sync.Mutex
	first, last uint64
}

// entry is a watcher's place in the list of one of its filters.
type entry struct {
	filter  *watchedFilter
	element *list.Element
}

// Watch returns a watcher, which the caller must close. All watchers of a tip must use the same table.
func (t *Tip) Watch(topics *topic.Table, f *topic.Filters) *Watcher {
	all := &t.watchers
	filters := widen(f.Canonical())
	w := &Watcher{all: all, wake: wait.NewSignal(), widened: !slices.Equal(filters, f.Canonical())}
	for _, filter := range filters {
		all.mu.Lock() // for one filter at a time, so that a long list doesn't delay the writer
		all.topics = topics
		w.join(filter, f.Slot())
		all.mu.Unlock()
	}

	all.mu.Lock()
	defer all.mu.Unlock()
	w.mark(1, all.head.Load()) // any earlier message may match
	return w
}

// Alert makes the next Publish also wake the watchers that overlap the filter, as if its messages matched them.
// A deletion needs that: its record is in a reserved topic, but the readers of the deleted topics must get the event.
// Only the writer may call it.
func (t *Tip) Alert(filter string) { t.watchers.alerts = append(t.watchers.alerts, filter) }

// join adds the watcher to a filter. The caller holds all.mu.
func (w *Watcher) join(filter string, slot topic.Slot) {
	f, exact := w.all.trie.add(filter, slot, w.all.head.Load())
	w.entries = append(w.entries, entry{f, f.watchers.PushBack(w)})
	w.widened = w.widened || !exact
	w.since = max(w.since, f.since)
}

// Close unregisters the watcher. Don't call Wait afterwards.
func (w *Watcher) Close() {
	for _, e := range w.entries {
		w.all.mu.Lock()
		e.filter.watchers.Remove(e.element)
		if e.filter.watchers.Len() == 0 {
			w.all.trie.remove(e.filter)
		}
		w.all.mu.Unlock()
	}
	w.entries = nil
}

// Wait blocks until there may be a matching message after the given seq. It returns an error if ctx ends first. With or
// without an error, no message in (afterSeq, skip] matches, so the caller can skip that range. afterSeq must
// never decrease between calls.
func (w *Watcher) Wait(ctx context.Context, afterSeq uint64) (skip uint64, err error) {
	for {
		skip, found := w.poll(afterSeq)
		if found {
			return skip, nil
		}
		if err != nil {
			return skip, err
		}

		if !wait.For(ctx, w.wake) {
			err = ctx.Err() // poll once more, so that skip is current
		}
	}
}

// poll is like Wait, but doesn't block. It reports whether there may be a matching message.
func (w *Watcher) poll(after uint64) (skip uint64, found bool) {
	head := w.all.head.Load() // load the head before the marks, because the writer stores the marks first
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.last > after {
		return max(after, w.first-1), true
	}
	w.first, w.last = 0, 0
	return max(after, head), false
}

// mark notes that messages in [first, last] may match, and wakes the watcher. It never shrinks the watcher's marked
// range, even if a Reset has moved the head back.
func (w *Watcher) mark(first, last uint64) {
	w.mu.Lock()
	w.first = min(cmp.Or(w.first, first), first)
	w.last = max(w.last, last)
	w.mu.Unlock()
	w.wake.Notify()
}

// watchers matches the messages of a tip against the filters of all its watchers.
type watchers struct {
	head atomic.Uint64 // watchers are marked for all messages up to this seq; written under mu

	// Only the writer uses these:
	appended []appended       // the messages after head
	alerts   []string         // filters whose watchers the next publish wakes in any case
	hits     []*watchedFilter // the filters whose watchers must wake

	mu     sync.Mutex // guards the fields below; take it before a Watcher's mutex
	topics *topic.Table
	trie   trie
}

// appended is a message that isn't published yet.
type appended struct {
	topic    uint32
	position uint64
}

// publish makes the appended messages visible, and wakes the watchers that they match.
func (all *watchers) publish(g *generation) {
	all.mu.Lock()
	defer all.mu.Unlock()

	// The filter indexes must be complete before readers can see the new head.
	head := all.head.Load()
	for _, filter := range all.alerts {
		all.trie.root.overlap(filter, func(f *watchedFilter) { all.hit(f, head+1) })
	}
	if !all.trie.empty() {
		for i, m := range all.appended {
			all.trie.match(all.topics.Name(m.topic), func(f *watchedFilter) {
				if !f.everything() {
					g.addMatch(f.id, m)
				}
				all.hit(f, head+1+uint64(i))
			})
		}
	}

	g.publish()
	all.alerts = nil
	all.advance(head + uint64(len(all.appended)))
}

// reset wakes all watchers, because the topics of the messages up to the new head are unknown.
func (all *watchers) reset(head uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.trie.root.overlap("**", func(f *watchedFilter) { all.hit(f, 1) })
	all.advance(head)
}

// hit notes that a filter matches a seq. Only its first hit counts, because a mark reaches from there to the head.
func (all *watchers) hit(f *watchedFilter, seq uint64) {
	if f.hit == 0 {
		f.hit = seq
		all.hits = append(all.hits, f)
	}
}

// advance marks the watchers of all hits, and moves the head.
func (all *watchers) advance(head uint64) {
	for _, f := range all.hits {
		for e := f.watchers.Front(); e != nil; e = e.Next() {
			e.Value.(*Watcher).mark(f.hit, head)
		}
		f.hit = 0
	}

	clear(all.hits)
	all.hits = all.hits[:0]
	all.appended = all.appended[:0]
	all.head.Store(head) // after the marks, or a watcher could skip a matching message
}
