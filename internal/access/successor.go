package access

import (
	"cmp"
	"slices"
)

// This file hands the producers of a removed token to its successor.
//
// The problem: each token has its own producers. People also renew a token, or change its rights, by creating it again
// under its name. With a new set of producers, its service would find no last number, and publish everything again.
//
// The rule: a new token takes over the producers of a removed one that had the same name and the same creator. All
// operators count as one creator, because each can revoke the others' tokens. The name alone isn't enough. Any tenant
// can take a free name, and could then fence another tenant's producers, or prepare ones that skip its rows.
//
// For example, the operator revokes "team" (ID 7), whose child is "app" (ID 9). The operator creates "team" again (ID
// 20), and that creates "app" again (ID 21). They have the origins 7 and 9, so "app" has its old producers.

// predecessor is what remains of a removed token. The policy has the newest maxEntries of them.
type predecessor struct {
	Name    string `json:"name,omitzero"`
	Creator ID     `json:"creator,omitzero"` // the result of asCreator for its parent
	Origin  ID     `json:"origin,omitzero"`
}

// origin returns the ID of the first token that had t's producers.
func (t *Token) origin() ID { return cmp.Or(t.Origin, t.ID) }

// asCreator returns the ID that t shares with the tokens that count as the same creator.
func (t *Token) asCreator() ID {
	if t.Operator() {
		return Root.ID
	}
	return t.origin()
}

// ProducerOwner is like Identity, but a token shares it with its predecessors. Stored producer IDs are derived from it,
// so it must not change between versions.
func (t *Token) ProducerOwner() string { return t.identity(t.origin()) }

// rememberRemoved records the tokens that a change has removed from the policy "before". p must be the result of that
// change, and not be in use yet.
func (p *Policy) rememberRemoved(before *Policy) {
	list := slices.Clip(p.predecessors)
	for _, t := range before.tokens {
		if p.byID[t.ID] == nil {
			list = append(list, predecessor{t.Name, before.ByID(t.Parent).asCreator(), t.origin()})
		}
	}
	p.predecessors = list[max(len(list)-maxEntries, 0):]
}

// succeed gives a new token of p the producers of its predecessor, if it has one. p must not be in use yet.
func (p *Policy) succeed(t *Token) {
	creator := p.ByID(t.Parent).asCreator()
	precedes := func(old predecessor) bool { return old.Name == t.Name && old.Creator == creator }

	if i := slices.IndexFunc(p.predecessors, precedes); i >= 0 {
		t.Origin = p.predecessors[i].Origin
		p.predecessors = slices.Concat(p.predecessors[:i], p.predecessors[i+1:])
	}
}
