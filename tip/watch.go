package tip

import (
	"cmp"
	"container/list"
	"context"
	"maps"
	"slices"
	"strings"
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

// These limits keep subscribers from stalling the writer. If a watcher's filters exceed the limits, they are replaced
// with shorter filters that match more topics. The watcher then wakes more often than necessary. Since that can
// leave just "**", a leading wildcard wakes for reserved topics too.
const (
	watchedLevels = 8    // per filter
	watchedStars  = 2    // per filter; each "*" can double the work per message
	watchedNodes  = 4096 // levels of all filters together
)

// widen returns distinct filters that match at least the same topics, and that are within the limits.
func widen(filters []string) []string {
	for depth := watchedLevels; ; depth-- {
		wide := make([]string, len(filters))
		for i, f := range filters {
			wide[i] = shorten(f, depth)
		}

		slices.Sort(wide)
		if wide = slices.Compact(wide); strings.Count(strings.Join(wide, "/"), "/") < watchedNodes {
			return wide
		}
	}
}

// shorten replaces the end of a filter with "**" if it has too many levels or stars.
func shorten(filter string, depth int) string {
	levels := strings.Split(filter, "/")
	stars := 0
	for i, level := range levels {
		if level == "*" {
			stars++
		}
		if i == depth || stars > watchedStars {
			return strings.Join(append(levels[:i], "**"), "/")
		}
	}
	return filter
}

// Watcher waits for messages that match a set of filters, and sleeps through all others. It is not
// safe for concurrent use.
type Watcher struct {
	all     *watchers
	wake    wait.Signal
	entries []entry

	// The range [first, last] includes all unread matching messages up to all.head. If there are none, first may be 0.
	// Each watcher has its own mutex. With a shared mutex, the writer would have to wait for thousands of woken readers.
	mu          sync.Mutex
	first, last uint64
}

// entry is a watcher's membership in a group.
type entry struct {
	node    *filterNode
	group   *watchGroup
	element *list.Element
}

// Watch returns a watcher, which the caller must close. All watchers of a tip must use the same table.
func (t *Tip) Watch(topics *topic.Table, f *topic.Filters) *Watcher {
	all := &t.watchers
	w := &Watcher{all: all, wake: wait.NewSignal()}
	for _, filter := range widen(f.Canonical()) {
		all.mu.Lock() // for one filter at a time, so that a long list doesn't delay the writer
		all.topics = topics
		w.join(all.root.add(filter))
		all.mu.Unlock()
	}

	all.mu.Lock()
	defer all.mu.Unlock()
	w.join(&all.root, &all.everyone)
	w.mark(1, all.head.Load()) // any earlier message may match
	return w
}

// Alert makes the next Publish also wake the watchers that overlap one of the filters, as if its messages matched them.
// A deletion needs that: its record is in a reserved topic, but the readers of the deleted topics must get the event.
// Only the writer may call it.
func (t *Tip) Alert(filters []string) { t.watchers.alerts = append(t.watchers.alerts, filters...) }

func (w *Watcher) join(n *filterNode, g *watchGroup) {
	w.entries = append(w.entries, entry{n, g, g.PushBack(w)})
}

// Close unregisters the watcher. Don't call Wait afterwards.
func (w *Watcher) Close() {
	for _, e := range w.entries {
		w.all.mu.Lock()
		e.group.Remove(e.element)
		e.node.prune()
		w.all.mu.Unlock()
	}
	w.entries = nil
}

// Wait blocks until there may be a matching message after the given seq. It returns an error if ctx ends first. With or
// without an error, no message in (afterSeq, skip] matches, so the caller can skip that range. afterSeq must
// never decrease between calls.
func (w *Watcher) Wait(ctx context.Context, afterSeq uint64) (skip uint64, err error) {
	for {
		skip, found := w.Poll(afterSeq)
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

// Woken returns a channel that has a value after a message may have matched. It replaces Wait, together with Poll.
func (w *Watcher) Woken() <-chan struct{} { return w.wake }

// Poll is like Wait, but doesn't block. It reports whether there may be a matching message.
func (w *Watcher) Poll(after uint64) (skip uint64, found bool) {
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

// watchers holds the filters of all watchers in one trie.
type watchers struct {
	head     atomic.Uint64 // watchers are marked for all messages up to this seq; written under mu
	appended []uint32      // the topic of each message after head; only the writer uses it
	alerts   []string      // filters whose watchers the next publish wakes in any case; only the writer uses it

	mu       sync.Mutex // guards the fields below; take it before a Watcher's mutex
	topics   *topic.Table
	root     filterNode
	everyone watchGroup
	round    uint64 // counts the calls of publish and reset
}

// publish wakes the watchers that the appended messages match. The caller must first make these
// messages visible to readers.
func (all *watchers) publish() {
	all.mu.Lock()
	defer all.mu.Unlock()

	all.round++
	first := all.head.Load() + 1
	last := first + uint64(len(all.appended)) - 1
	if all.everyone.Len() > 0 {
		for i, id := range all.appended {
			all.root.match(all.topics.Name(id), hit{all.round, first + uint64(i), last})
		}
	}
	for _, filter := range all.alerts {
		all.root.overlap(filter, hit{all.round, first, last})
	}

	all.appended = all.appended[:0]
	all.alerts = nil
	all.head.Store(last) // after the marks, or a watcher could skip a matching message
}

// reset wakes all watchers, because the topics of the messages up to the new head are unknown.
func (all *watchers) reset(head uint64) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.round++
	all.everyone.mark(hit{all.round, 1, head})
	all.appended = all.appended[:0]
	all.head.Store(head)
}

// hit is a range of seqs. It starts at a matching message, and ends at the last message of the same round (one call
// of publish or reset).
type hit struct{ round, first, last uint64 }

// watchGroup lists the watchers that have the same filter. It is a list rather than a map, because the deterministic
// simulation needs watchers to wake in a fixed order.
type watchGroup struct {
	list.List
	marked uint64 // the last round with a hit
}

// mark passes the first hit of each round to the watchers. Later hits of that round lie within the first hit's range,
// so mark ignores them.
func (g *watchGroup) mark(h hit) {
	if g.marked == h.round {
		return
	}
	g.marked = h.round
	for e := g.Front(); e != nil; e = e.Next() {
		e.Value.(*Watcher).mark(h.first, h.last)
	}
}

// filterNode is a node of the trie.
type filterNode struct {
	parent      *filterNode
	level       string                 // the key in parent.children
	children    map[string]*filterNode // "*" is a key like any other
	here, below watchGroup             // filters that end here, without and with "**"
}

// add returns the node and the group of a filter, and creates the node if necessary.
func (n *filterNode) add(filter string) (*filterNode, *watchGroup) {
	for level := range strings.SplitSeq(filter, "/") {
		if level == "**" {
			return n, &n.below
		}

		if n.children == nil {
			n.children = map[string]*filterNode{}
		}
		if n.children[level] == nil {
			n.children[level] = &filterNode{parent: n, level: level}
		}
		n = n.children[level]
	}
	return n, &n.here
}

// prune removes n if it is unused, and then each ancestor that has become unused.
func (n *filterNode) prune() {
	for ; n.parent != nil && len(n.children)+n.here.Len()+n.below.Len() == 0; n = n.parent {
		delete(n.parent.children, n.level)
	}
}

// match marks the groups whose filter matches the rest of a topic's name.
func (n *filterNode) match(rest string, h hit) {
	n.below.mark(h)
	if rest == "" {
		n.here.mark(h)
	} else if len(n.children) > 0 {
		level, rest, _ := strings.Cut(rest, "/")
		for _, key := range [...]string{level, "*"} {
			if c := n.children[key]; c != nil {
				c.match(rest, h)
			}
		}
	}
}

// overlap is like match, for the rest of a filter.
func (n *filterNode) overlap(filter string, h hit) {
	n.below.mark(h)
	level, rest, _ := strings.Cut(filter, "/")
	keys := []string{level, "*"}
	switch level {
	case "":
		n.here.mark(h)
		return
	case "**":
		n.here.mark(h)
		rest = level
		fallthrough
	case "*":
		keys = slices.Sorted(maps.Keys(n.children)) // the simulation needs a fixed order
	}

	for _, key := range keys {
		if c := n.children[key]; c != nil {
			c.overlap(rest, h)
		}
	}
}
