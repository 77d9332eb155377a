package holds

import (
	"math"
	"strings"

	"chorale/internal/access"
	"chorale/internal/topic"
)

// Needs says which messages services would replay after a crash. It has their filters by topic.Root, so the services
// of other subtrees cost nothing. It is immutable.
type Needs map[string][]need

type need struct {
	filter string
	first  uint64
}

// NeedsOf leaves out the services that need a message up to the seq "overdue". Once they have lost one, the others are
// of no use to them.
func NeedsOf(all []Hold, policy *access.Policy, overdue uint64) Needs {
	needs := Needs{}
	for _, h := range all {
		if first := h.after() + 1; h.OfService() && !h.Revoked(policy) && first > overdue {
			for _, f := range h.Filters {
				needs[topic.Root(f)] = append(needs[topic.Root(f)], need{f, first})
			}
		}
	}
	return needs
}

// First returns the seq from which services need the messages of a topic, or math.MaxUint64.
func (n Needs) First(name string) uint64 {
	first := uint64(math.MaxUint64)
	for root := name; ; root = root[:max(strings.LastIndexByte(root, '/'), 0)] {
		for _, one := range n[root] {
			if one.first < first && topic.Covers(one.filter, name) {
				first = one.first
			}
		}
		if root == "" {
			return first
		}
	}
}
