package access

import (
	"cmp"
	"fmt"
	"slices"
)

// An expired token stays in the policy until a new token needs its name or its place. It is then removed as if it were
// revoked. The time comes from the leader, in Change.Now, so all nodes remove the same tokens.
//
// A removal can't be undone, and the leader's clock can be wrong. So a change removes only what it must. If it removed
// all expired tokens, a clock that is a year ahead for a minute could destroy every token that has a lifetime.

// makeRoom returns a policy that has the name and a place free for the token t, which by creates in the change c.
func (p *Policy) makeRoom(by, t *Token, c Change) (*Policy, error) {
	if old := p.byName[t.Name]; old != nil {
		if !old.Expired(c.Now) || !p.manages(by, old) || p.needed(by, t)[old.ID] {
			return nil, fmt.Errorf("%w: a token named %s already exists: choose another name, or rotate or revoke that token",
				ErrInvalid, t.Name)
		}
		if creator := p.ByID(old.Parent); c.KeepProducers && creator.asCreator() != by.asCreator() {
			return nil, fmt.Errorf("%w: the expired token %s was created by %s, so yours wouldn't get its producers, and they "+
				"would publish their messages again. To keep them, %[3]s can run chorale tokens rotate %[2]s --ttl 90d, or "+
				"create the token again. To start without them, revoke the token first", ErrInvalid, t.Name, creator.Name)
		}
		p = p.without(map[ID]bool{old.ID: true})
	}

	count, bytes := len(p.tokens)+1, t.rightsBytes
	for _, old := range p.tokens {
		bytes += old.rightsBytes
	}
	fits := func() bool { return count <= maxEntries && bytes <= maxRightsBytes }
	if fits() {
		return p, nil
	}

	removed := map[ID]bool{}
	for _, old := range p.removable(by, t, c.Now) {
		removed[old.ID] = true
		count--
		bytes -= old.rightsBytes
		if fits() {
			return p.without(removed), nil
		}
	}

	if count > maxEntries {
		return nil, tooMany("tokens")
	}
	return nil, errRightsTooLarge
}

// removable returns the tokens that can make room for a new one, in the order in which they have expired. A child comes
// before its parent, so each can be removed alone.
func (p *Policy) removable(by, created *Token, now int64) []*Token {
	needed := p.needed(by, created)
	list := slices.DeleteFunc(slices.Clone(p.tokens), func(t *Token) bool { return !t.Expired(now) || needed[t.ID] })
	slices.SortFunc(list, func(a, b *Token) int {
		return cmp.Or(cmp.Compare(a.Expires, b.Expires), cmp.Compare(b.ID, a.ID))
	})
	return list
}

// without returns a policy that lacks some tokens and their descendants. It adds the descendants to the set.
func (p *Policy) without(removed map[ID]bool) *Policy {
	var kept []*Token
	for _, t := range p.tokens { // parents come first
		if removed[t.ID] || removed[t.Parent] {
			removed[t.ID] = true
		} else {
			kept = append(kept, t)
		}
	}
	return p.with(kept, p.subtrees, p.defaults)
}

// needed returns the tokens that must stay when by creates a token, even if they have expired. These are by itself,
// the tokens that override a fleet, and the ancestors of both.
//
// For example, the expired token sensor-12 shuts out that certificate. Without the token, the certificate would get the
// rights of the fleet sensor-*. So only a new token for the same certificate can replace it.
func (p *Policy) needed(by, created *Token) map[ID]bool {
	needed := map[ID]bool{}
	for _, t := range p.tokens {
		replaced := t.Name == created.Name && created.ForCertificate()
		if t.ID == by.ID || (p.overridesFleet(t) && !replaced) {
			for up := range p.lineage(t.ID) {
				needed[up.ID] = true
			}
		}
	}
	return needed
}

// overridesFleet reports whether t is for certificates that would otherwise belong to a fleet.
func (p *Policy) overridesFleet(t *Token) bool {
	if !t.ForCertificate() {
		return false
	}

	for end := range len(t.Name) + 1 {
		if fleet := p.fleets[t.Name[:end]]; fleet != nil && fleet != t {
			return true
		}
	}
	return false
}
