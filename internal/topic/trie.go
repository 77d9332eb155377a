package topic

import "strings"

// A set of filters is stored as a trie with one edge per level. To match a name, follow both the edge of its next level
// and the edge "*". So the cost depends on the name and on the wildcards, not on the number of filters.

// tries keeps reserved filters apart from ordinary ones, so that no leading wildcard meets a reserved name.
type tries struct{ root, reserved node }

func (t *tries) trieOf(nameOrFilter string) *node {
	if Reserved(nameOrFilter) {
		return &t.reserved
	}
	return &t.root
}

// node is a node of a trie of filters. Each node but an empty root leads to at least one filter.
type node struct {
	// If all filters that pass through this node continue with the same levels, such as "b/c", literal holds those levels.
	// A single string comparison then rejects most topics. The field is empty until compress is called.
	literal string
	words   children // by the next level
	star    *node    // if the next level is "*"
	here    bool     // a filter ends here
	below   bool     // a filter with "**" ends here
}

// children maps levels to nodes. Most nodes have one child, and a map for that would take 256 bytes, for a level that
// may have two. So the map exists only from the second child on, and then has all of them.
type children struct {
	level string
	only  *node
	many  map[string]*node
}

func (c *children) get(level string) *node {
	if c.only != nil && c.level == level {
		return c.only
	}
	return c.many[level]
}

// add adds a level that isn't there yet.
func (c *children) add(level string, child *node) {
	switch {
	case c.many != nil:
		c.many[level] = child
	case c.only != nil:
		*c = children{many: map[string]*node{c.level: c.only, level: child}}
	default:
		*c = children{level: level, only: child}
	}
}

func (c *children) len() int {
	if c.only != nil {
		return 1
	}
	return len(c.many)
}

func (c *children) all(yield func(string, *node) bool) {
	if c.only != nil {
		yield(c.level, c.only)
	}
	for level, child := range c.many {
		if !yield(level, child) {
			return
		}
	}
}

func (n *node) empty() bool { return n.words.len() == 0 && n.star == nil && !n.here && !n.below }

func (n *node) add(f filter) {
	for _, level := range f.levels {
		n = n.child(level)
	}
	if f.below {
		n.below = true
	} else {
		n.here = true
	}
}

func (n *node) child(level string) *node {
	if level == star {
		if n.star == nil {
			n.star = new(node)
		}
		return n.star
	}

	c := n.words.get(level)
	if c == nil {
		c = new(node)
		n.words.add(level, c)
	}
	return c
}

// covers reports whether a filter f is redundant, because another filter in the trie matches all its topics. The
// argument "levels" holds the levels of f that come after n, and "below" is true if f ends with "**". The trie also
// contains f, which must not count as covering itself. To recognize f, the search uses the argument "own", which is
// true as long as the path to n consists of f's own levels.
func (n *node) covers(levels []string, below, own bool) bool {
	last := len(levels) == 0
	if n.below && !(own && last && below) {
		return true
	}
	if last {
		return n.here && !below && !own
	}

	if c := n.words.get(levels[0]); c != nil && c.covers(levels[1:], below, own) {
		return true
	}
	return n.star != nil && n.star.covers(levels[1:], below, own && levels[0] == star)
}

// compress merges chains of nodes into literals. Afterwards, only match, between and extent may be called.
func (n *node) compress() {
	literal := make([]string, 0, MaxLevels)
	for n.star == nil && !n.here && !n.below && n.words.len() == 1 {
		literal = append(literal, n.words.level)
		*n = *n.words.only
	}
	n.literal = strings.Join(literal, "/")

	for _, c := range n.words.all {
		c.compress()
	}
	if n.star != nil {
		n.star.compress()
	}
}

// match reports whether a filter matches the rest of a name.
func (n *node) match(rest string) bool {
	if n.literal != "" {
		var ok bool
		if rest, ok = strings.CutPrefix(rest, n.literal); !ok {
			return false
		}
		if rest != "" {
			if rest[0] != '/' {
				return false
			}
			rest = rest[1:]
		}
	}

	if rest == "" {
		return n.here || n.below
	}
	if n.below {
		return true
	}

	level, rest, _ := strings.Cut(rest, "/")
	if c := n.words.get(level); c != nil && c.match(rest) {
		return true
	}
	return n.star != nil && n.star.match(rest)
}

// maxCompared is how many words of a node the method between looks at. More take longer than reading the names.
const maxCompared = 64

// between reports whether a filter may match a name from first to last in tree order. Both are the rest of a name, and
// literal is the rest of n.literal.
// A reader uses it to skip sorted data, so a wrong true only costs time.
func (n *node) between(literal, first, last string) bool {
	low, first, _ := strings.Cut(first, "/")
	high, last, _ := strings.Cut(last, "/")
	switch {
	case literal != "":
		level, rest, _ := strings.Cut(literal, "/")
		return low <= level && level <= high && (low != high || n.between(rest, first, last))
	case n.below, n.here && low == "":
		return true
	case low == high:
		leads := func(c *node) bool { return c != nil && c.between(c.literal, first, last) }
		return leads(n.words.get(low)) || leads(n.star)
	case n.star != nil, n.words.len() > maxCompared:
		return true
	}

	for level := range n.words.all {
		if low <= level && level <= high {
			return true
		}
	}
	return false
}

// extent says how much of a subtree a set of filters can match.
type extent uint8

const (
	nothing extent = iota
	something
	everything
)

// extent returns whether the filters can match all, some or none of the topics in a subtree. The argument "rest" is the
// path from n to the subtree's root. If alone is true, the topics below that root are ignored.
func (n *node) extent(rest string, alone bool) extent {
	if n.literal != "" {
		// If the subtree's root lies within the literal, the filters match only some topics below it.
		if more, ok := strings.CutPrefix(n.literal, rest); ok && (rest == "" || (more != "" && more[0] == '/')) {
			if alone {
				return nothing
			}
			return something
		}

		var ok bool
		if rest, ok = strings.CutPrefix(rest, n.literal); !ok || (rest != "" && rest[0] != '/') {
			return nothing
		}
		rest = strings.TrimPrefix(rest, "/")
	}

	switch {
	case n.below, rest == "" && alone && n.here:
		return everything
	case rest == "" && alone:
		return nothing
	case rest == "":
		return something
	}

	best := nothing
	level, rest, _ := strings.Cut(rest, "/")
	if c := n.words.get(level); c != nil {
		best = c.extent(rest, alone)
	}
	if n.star != nil {
		best = max(best, n.star.extent(rest, alone))
	}
	return best
}
