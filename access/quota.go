package access

import (
	"iter"
	"maps"
	"slices"
	"strings"
)

// Quota limits a token or a subtree. 0 means no limit. The field Topics is a limit for the whole cluster. The other limits
// apply to each node separately.
type Quota struct {
	Messages      uint64 // published per second
	Bytes         uint64 // published per second
	ReadBytes     uint64 // read per second, including what a node examines but doesn't send
	Subscriptions uint64 // open at the same time
	Topics        uint64 // for subtrees only, because topics have no owner
}

// Scope is what a quota applies to. Exactly one field is set.
type Scope struct {
	Token   string // the token's name
	Subtree string // a filter such as a/b/**
}

// String returns "token NAME" or "subtree FILTER".
func (s Scope) String() string {
	if s.Token != "" {
		return "token " + s.Token
	}
	return "subtree " + s.Subtree
}

// Limit is a quota with its scope.
type Limit struct {
	Scope
	Quota
}

// TokenLimits returns the quotas of a token and its ancestors.
func (p *Policy) TokenLimits(id ID) (out []Limit) {
	for t := range p.lineage(id) {
		if t.Quota != (Quota{}) {
			out = append(out, Limit{Scope{Token: t.Name}, t.Quota})
		}
	}
	return out
}

// HasSubtreeLimits reports whether any subtree has a quota.
func (p *Policy) HasSubtreeLimits() bool { return len(p.subtrees) > 0 }

// SubtreeLimits ranges over the quotas of all subtrees that contain name. If name is a filter, a subtree counts only if it
// contains every topic that the filter can match.
func (p *Policy) SubtreeLimits(name string) iter.Seq[Limit] {
	return func(yield func(Limit) bool) {
		for end := len(name); end > 0; end = strings.LastIndexByte(name[:end], '/') {
			if l, ok := p.subtrees[name[:end]]; ok && !yield(l) {
				return
			}
		}
	}
}

// Limits returns the quotas that a token may see: those that apply to it, and those of the tokens that it manages.
func (p *Policy) Limits(by *Token) (out []Limit) {
	for _, t := range p.tokens {
		if t.Quota != (Quota{}) && (p.manages(by, t) || p.descends(by, t)) {
			out = append(out, Limit{Scope{Token: t.Name}, t.Quota})
		}
	}
	for _, root := range slices.Sorted(maps.Keys(p.subtrees)) {
		if l := p.subtrees[root]; by.Concerns(l.Subtree) {
			out = append(out, l)
		}
	}
	return out
}
