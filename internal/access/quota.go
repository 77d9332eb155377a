package access

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"
)

// This file defines quotas, and finds those that apply to a token or a topic. It enforces nothing itself.

// Quota limits a token or a subtree. 0 means no limit. Topics and StoredBytes are limits for the whole
// cluster. The other limits apply to each node separately.
type Quota struct {
	Messages uint64 `json:"messages,omitzero"` // published per second
	Bytes    uint64 `json:"bytes,omitzero"`    // published per second
	// read per second, including what a node examines but doesn't send
	ReadBytes     uint64 `json:"read_bytes,omitzero"`
	Subscriptions uint64 `json:"subscriptions,omitzero"` // open at the same time
	Topics        uint64 `json:"topics,omitzero"`        // for subtrees only, because rights confine a token to subtrees
	// StoredBytes limits the records that retention hasn't deleted. For a token, it counts all topics that the token may
	// publish to, and only the top token of a tenant can have it.
	StoredBytes uint64 `json:"stored_bytes,omitzero"`
}

func (q *Quota) limits() []*uint64 {
	return []*uint64{&q.Messages, &q.Bytes, &q.ReadBytes, &q.Subscriptions, &q.Topics, &q.StoredBytes}
}

// with returns q after a change. It removes the limits that aren't 0 in remove, and sets those that aren't 0 in set. If
// both are empty, it removes all limits. It reports whether the change raises or removes a limit.
func (q Quota) with(set, remove Quota) (next Quota, loosens bool) {
	if set == (Quota{}) && remove == (Quota{}) {
		remove = q
	}

	for i, limit := range q.limits() {
		old := *limit
		if *remove.limits()[i] != 0 {
			*limit = 0
		}
		*limit = cmp.Or(*set.limits()[i], *limit)

		loosened := old > 0 && (*limit == 0 || *limit > old)
		loosens = loosens || loosened
	}
	return q, loosens
}

// Scope is what a quota applies to. Exactly one field is set.
type Scope struct {
	Token   string `json:"token,omitzero"`   // the token's name
	Subtree string `json:"subtree,omitzero"` // a filter such as a/b/**
	// Default is the quota that each new tenant begins with.
	Default bool `json:"default,omitzero"`
}

// String returns "token NAME", "subtree FILTER" or "default".
func (s Scope) String() string {
	if s.Default {
		return "default"
	}
	if s.Token != "" {
		return "token " + s.Token
	}
	return "subtree " + s.Subtree
}

// Limit is a quota with its scope.
type Limit struct {
	Scope `json:"scope,omitzero"`
	Quota `json:"quota,omitzero"`
	// Owner is the admin filter that a token needs to loosen the quota of a subtree. Policy.Apply sets it.
	Owner string `json:"owner,omitzero"`
}

// TokenLimits returns the quotas of some tokens and their ancestors, each once.
func (p *Policy) TokenLimits(ids ...ID) (out []Limit) {
	for _, id := range ids {
		for t := range p.lineage(id) {
			if l := (Limit{Scope: Scope{Token: t.Name}, Quota: t.Quota}); t.Quota != (Quota{}) && !slices.Contains(out, l) {
				out = append(out, l)
			}
		}
	}
	return out
}

// HasSubtreeLimits reports whether any subtree has a quota.
func (p *Policy) HasSubtreeLimits() bool { return len(p.subtrees) > 0 }

// SubtreeLimits ranges over the quotas of all subtrees that contain name. If name is a filter, a subtree counts only if
// it contains every topic that the filter can match.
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
// A token that operates the cluster sees all.
func (p *Policy) Limits(by *Token) (out []Limit) {
	if p.defaults != (Quota{}) && by.Operates() {
		out = append(out, Limit{Scope: Scope{Default: true}, Quota: p.defaults})
	}

	for _, t := range p.tokens {
		limited := func(own *Token) bool { return p.descends(own, t) }
		if t.Quota != (Quota{}) && (by.Operate || p.manages(by, t) || slices.ContainsFunc(by.UnderlyingTokens(), limited)) {
			out = append(out, Limit{Scope: Scope{Token: t.Name}, Quota: t.Quota})
		}
	}

	for _, root := range slices.Sorted(maps.Keys(p.subtrees)) {
		if l := p.subtrees[root]; by.Concerns(l.Subtree) {
			out = append(out, l)
		}
	}
	return out
}

// StoredIn returns the filters of the topics that count toward Quota.StoredBytes of a token or a subtree.
func (p *Policy) StoredIn(s Scope) []string {
	if t := p.byName[s.Token]; t != nil {
		return t.writable()
	}
	if s.Subtree != "" {
		return []string{s.Subtree}
	}
	return nil
}
