package tip

import (
	"container/list"
	"maps"
	"math/bits"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// This file holds the filters of all watchers in one trie, with an edge per level. The writer looks up each message in
// it once, however many watchers there are.
//
// Subscribers choose the filters, so limits keep them from stalling the writer. A filter that exceeds a limit is
// widened: replaced with one that matches more topics. Its watcher then wakes more often than necessary, and its reader
// finds the messages in the partition indexes.

const (
	// watchedNodes limits the levels of all filters of one watcher together.
	watchedNodes = 4096

	// A filter's pattern says which of its levels are "*". A name follows at most one path through the trie per pattern.
	// Filters without stars are always allowed, and so are those with up to usualStars and usualLevels, so that no
	// subscriber can take these from the others. For the rest, all watchers share rarePatterns.
	usualStars, usualLevels = 2, 8
	rarePatterns            = 16

	// maxLayouts limits the ways in which one filter is divided into slots. Each costs a hash per matching message.
	// Filters with more than usualLevels aren't divided.
	maxLayouts = 8
)

// innerNodeBytes is about the memory of a filterNode with children, most of which is its map.
const innerNodeBytes = 320

// InnerNodesBytes estimates the memory of the trie's inner nodes for a watcher that shares none with others. It depends
// on where the filters branch: a/b/c/1 and a/b/c/2 need three, but 1/a/b/c and 2/a/b/c need six.
func InnerNodesBytes(filters []string) int {
	prefixes := map[string]bool{}
	for _, f := range filters {
		f = strings.TrimSuffix(f, "/**") // that level has no node
		for i := range f {
			if f[i] == '/' && len(prefixes) < watchedNodes {
				prefixes[f[:i]] = true
			}
		}
	}
	return len(prefixes) * innerNodeBytes
}

// widen returns distinct, sorted filters that match at least the same topics, and that are within watchedNodes.
func widen(filters []string) []string {
	for depth := topic.MaxLevels; topic.CountLevels(filters...) > watchedNodes; depth-- {
		wide := make([]string, len(filters))
		for i, f := range filters {
			wide[i] = shorten(f, depth)
		}

		slices.Sort(wide)
		filters = slices.Compact(wide)
	}
	return filters
}

// shorten keeps some levels of a filter, and replaces the others with "**".
func shorten(filter string, depth int) string {
	if depth == 0 && !topic.Reserved(filter) {
		return "**"
	}
	if head := topic.Head(filter, max(depth, 1)); head != filter { // "**" wouldn't match a reserved topic
		return head + "/**"
	}
	return filter
}

// rarePattern returns 0 if a filter has a usual pattern. Otherwise it returns a bit for each level with "*", and the
// number of leading levels that still have a usual pattern.
func rarePattern(filter string) (pattern uint32, usualDepth int) {
	levels := strings.Split(strings.TrimSuffix(filter, "/**"), "/")
	for i, level := range levels {
		if level == "*" {
			pattern |= 1 << i
		}
		fewAndShort := bits.OnesCount32(pattern) <= usualStars && i < usualLevels
		if pattern == 0 || fewAndShort {
			usualDepth++
		}
	}

	if usualDepth == len(levels) {
		return 0, usualDepth
	}
	return pattern, usualDepth
}

// watchedFilter is a distinct filter that has watchers, or one slot of such a filter. It has a filter index.
type watchedFilter struct {
	// watchers is a list rather than a map, because the deterministic simulation needs them to wake in a fixed order.
	watchers list.List

	id    uint32 // of its index
	since uint64 // the index has the matching messages after this seq; earlier entries are from a former user of the id
	hit   uint64 // the first match since the last wake-up, or 0

	// Its place in the trie:
	node    *filterNode
	layout  *layout
	slot    int
	pattern uint32 // see rarePattern
}

// everything reports whether the filter is an undivided "**". Its readers copy the ring, and need no index.
func (f *watchedFilter) everything() bool { return f.node.parent == nil && f.layout.count == 1 }

// layout is a division of a filter into the slots of a consumer group. An undivided filter has one slot.
type layout struct {
	count, keyLevels int
	slots            []*watchedFilter // those that have watchers, in the order of their numbers
}

// find returns where a slot is in l.slots, or where it belongs.
func (l *layout) find(slot int) (at int, found bool) {
	return slices.BinarySearchFunc(l.slots, slot, func(f *watchedFilter, slot int) int { return f.slot - slot })
}

// layouts has everything that is watched of one filter.
type layouts []*layout

// get returns a layout, and adds it if necessary. Beyond maxLayouts, it returns the undivided one instead.
func (ls *layouts) get(count, keyLevels int) *layout {
	for _, l := range *ls {
		if l.count == count && l.keyLevels == keyLevels {
			return l
		}
	}
	if count > 1 && len(*ls) >= maxLayouts {
		return ls.get(1, 0)
	}

	l := &layout{count: count, keyLevels: keyLevels}
	*ls = append(*ls, l)
	return l
}

// match visits the slot of a topic in each layout.
func (ls layouts) match(name string, visit func(*watchedFilter)) {
	for _, l := range ls {
		if l.count == 1 {
			visit(l.slots[0])
		} else if at, found := l.find(topic.SlotOf(name, l.count, l.keyLevels)); found {
			visit(l.slots[at])
		}
	}
}

// each visits all slots.
func (ls layouts) each(visit func(*watchedFilter)) {
	for _, l := range ls {
		for _, f := range l.slots {
			visit(f)
		}
	}
}

// trie holds the watched filters, and gives them small ids. The zero value is empty.
type trie struct {
	root     filterNode
	patterns map[uint32]int // how many filters have each rare pattern
	nextID   uint32
	freeIDs  []uint32
}

func (t *trie) empty() bool { return t.root.unused() }

// add returns the entry for a slot of a filter. A new one is indexed after the seq head. exact is false if add had to
// widen the filter or the slot.
func (t *trie) add(filter string, slot topic.Slot, head uint64) (f *watchedFilter, exact bool) {
	undivided := slot.Count <= 1
	exact = undivided || (!slot.IsUnion() && topic.CountLevels(filter) <= usualLevels)
	if undivided || !exact {
		slot = topic.Slot{Count: 1}
	}

	pattern, usualDepth := rarePattern(filter)
	if pattern != 0 && t.patterns[pattern] == 0 && len(t.patterns) >= rarePatterns {
		filter = shorten(filter, usualDepth)
		pattern = 0
		exact = false
	}

	node, watched := t.root.add(filter)
	l := watched.get(slot.Count, slot.KeyLevels)
	if l.count != slot.Count {
		slot.Number = 0
		exact = false
	}

	at, found := l.find(slot.Number)
	if !found {
		f = &watchedFilter{id: t.takeID(), since: head, node: node, layout: l, slot: slot.Number, pattern: pattern}
		l.slots = slices.Insert(l.slots, at, f)
		t.countPattern(pattern, 1)
	}
	return l.slots[at], exact
}

// remove removes a filter whose last watcher has left.
func (t *trie) remove(f *watchedFilter) {
	at, _ := f.layout.find(f.slot)
	f.layout.slots = slices.Delete(f.layout.slots, at, at+1)
	f.node.prune()

	t.freeIDs = append(t.freeIDs, f.id)
	t.countPattern(f.pattern, -1)
}

func (t *trie) takeID() (id uint32) {
	if n := len(t.freeIDs); n > 0 {
		id, t.freeIDs = t.freeIDs[n-1], t.freeIDs[:n-1]
		return id
	}
	t.nextID++
	return t.nextID - 1
}

func (t *trie) countPattern(pattern uint32, change int) {
	if pattern == 0 {
		return
	}
	if t.patterns == nil {
		t.patterns = map[uint32]int{}
	}

	t.patterns[pattern] += change
	if t.patterns[pattern] == 0 {
		delete(t.patterns, pattern)
	}
}

// match visits each filter that matches a topic, once.
func (t *trie) match(name string, visit func(*watchedFilter)) {
	if !topic.Reserved(name) {
		t.root.match(name, name, visit)
		return
	}

	// No leading wildcard matches a reserved name.
	level, rest, _ := strings.Cut(name, "/")
	if c := t.root.children[level]; c != nil {
		c.match(name, rest, visit)
	}
}

// filterNode is a node of the trie.
//
// Watchers share nodes, so a node can outlive the request that has added it. It must keep nothing of that request,
// because no budget counts it any longer. A level that is a substring would keep a URL of 60 KB, and a map that once
// had 1,000 children would keep 50 KB for the last one.
type filterNode struct {
	parent      *filterNode
	level       string                 // the key in parent.children
	children    map[string]*filterNode // "*" is a key like any other
	here, below layouts                // the filter that ends here, without and with "**"

	mostChildren int // the largest size that the current map has had
}

// add returns the node and the layouts of a filter, and creates the node if necessary.
func (n *filterNode) add(filter string) (*filterNode, *layouts) {
	for level := range strings.SplitSeq(filter, "/") {
		if level == "**" {
			return n, &n.below
		}

		if n.children == nil {
			n.children = map[string]*filterNode{}
		}
		if n.children[level] == nil {
			level = strings.Clone(level)
			n.children[level] = &filterNode{parent: n, level: level}
			n.mostChildren = max(n.mostChildren, len(n.children))
		}
		n = n.children[level]
	}
	return n, &n.here
}

func (n *filterNode) unused() bool { return len(n.children)+len(n.here)+len(n.below) == 0 }

// prune removes the empty layouts of n, then n if it is unused, and then each ancestor that has become unused.
func (n *filterNode) prune() {
	isEmpty := func(l *layout) bool { return len(l.slots) == 0 }
	n.here = slices.DeleteFunc(n.here, isEmpty)
	n.below = slices.DeleteFunc(n.below, isEmpty)

	for ; n.parent != nil && n.unused(); n = n.parent {
		n.parent.removeChild(n.level)
	}
}

// removeChild removes a child. Go's maps never shrink, so it replaces a map that has become mostly empty.
func (n *filterNode) removeChild(level string) {
	delete(n.children, level)

	if len(n.children) < n.mostChildren/4 {
		n.children = maps.Collect(maps.All(n.children)) // maps.Clone would keep the capacity
		n.mostChildren = len(n.children)
	}
}

// match visits the filters at or below n that match the rest of a topic's name.
func (n *filterNode) match(name, rest string, visit func(*watchedFilter)) {
	n.below.match(name, visit)
	if rest == "" {
		n.here.match(name, visit)
	} else if len(n.children) > 0 {
		level, rest, _ := strings.Cut(rest, "/")
		for _, key := range [...]string{level, "*"} {
			if c := n.children[key]; c != nil {
				c.match(name, rest, visit)
			}
		}
	}
}

// overlap is like match, for the rest of a filter. It visits all slots.
func (n *filterNode) overlap(filter string, visit func(*watchedFilter)) {
	n.below.each(visit)
	level, rest, _ := strings.Cut(filter, "/")
	keys := []string{level, "*"}
	switch level {
	case "":
		n.here.each(visit)
		return
	case "**":
		n.here.each(visit)
		rest = level
		fallthrough
	case "*":
		keys = slices.Sorted(maps.Keys(n.children)) // the simulation needs a fixed order
	}

	for _, key := range keys {
		if c := n.children[key]; c != nil {
			c.overlap(rest, visit)
		}
	}
}
