package access

import (
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"slices"

	"chorale/internal/strictjson"
)

// Policy holds the tokens, quotas and revoked certificates of a cluster. The zero value has none. A Policy is
// immutable and safe for concurrent use.
//
// A caller gets its token in one of three ways:
//   - It shows the token's secret.
//   - It shows a client certificate with the token's name. A fleet's token is shared by all certificates whose names
//     have some prefix: "sensor-*" serves sensor-1 and sensor-2.
//   - It signs in with an OpenID Connect provider, and is then called a person. The provider says in which groups the
//     person is, and the policy can have tokens for each group. The person gets a temporary token with the rights of
//     all of them. For example, a member of the groups "billing" and "support" may read what either may read.
type Policy struct {
	tokens   []*Token         // oldest first, so parents come before their children
	subtrees map[string]Limit // by the subtree's root: a/b for a/b/**
	defaults Quota            // for new tenants

	certificates certificates  // those that are revoked, and those of the nodes
	predecessors []predecessor // of tokens that may be created again, oldest first

	// Indexes of tokens, which newPolicy builds. They aren't saved in snapshots.
	byID        map[ID]*Token
	byName      map[string]*Token
	byHash      map[string]*Token   // by the hash of their secret, or of an old one
	byPublicKey map[string]*Token   // by the key that verifies the end users' tokens which they sign
	fleets      map[string]*Token   // by the prefix of their certificates' names
	byGroup     map[string][]*Token // by the OpenID Connect group whose members get their rights
}

func newPolicy(tokens []*Token, subtrees map[string]Limit, defaults Quota) *Policy {
	p := &Policy{
		tokens:      tokens,
		subtrees:    subtrees,
		defaults:    defaults,
		byID:        map[ID]*Token{},
		byName:      map[string]*Token{},
		byHash:      map[string]*Token{},
		byPublicKey: map[string]*Token{},
		fleets:      map[string]*Token{},
		byGroup:     map[string][]*Token{},
	}

	for _, t := range tokens {
		p.byID[t.ID] = t
		p.byName[t.Name] = t
		p.byHash[t.Hash] = t
		p.byPublicKey[t.PublicKey] = t
		for _, old := range t.OldSecrets {
			p.byHash[old.Hash] = t.withOldSecret(old)
			p.byPublicKey[old.PublicKey] = p.byHash[old.Hash]
		}
		if prefix, ok := t.fleetPrefix(); ok {
			p.fleets[prefix] = t
		}
		if t.Group != "" {
			p.byGroup[t.Group] = append(p.byGroup[t.Group], t)
		}
	}

	delete(p.byHash, "") // tokens for certificates and groups have no secret
	delete(p.byPublicKey, "")
	return p
}

// with returns a policy that has other tokens and quotas.
func (p *Policy) with(tokens []*Token, subtrees map[string]Limit, defaults Quota) *Policy {
	next := newPolicy(tokens, subtrees, defaults)
	next.certificates = p.certificates
	next.predecessors = p.predecessors
	return next
}

// HasTokens reports whether the policy has at least one token.
func (p *Policy) HasTokens() bool { return len(p.tokens) > 0 }

// HasTokensOrQuotas reports whether the policy has at least one token or quota.
func (p *Policy) HasTokensOrQuotas() bool {
	return len(p.tokens)+len(p.subtrees) > 0 || p.defaults != Quota{}
}

// IsZero reports whether the policy is empty. A snapshot omits such a policy, so IsZero must cover all saved fields.
func (p *Policy) IsZero() bool {
	return !p.HasTokensOrQuotas() && p.certificates.Revoked == nil && len(p.certificates.Nodes)+len(p.predecessors) == 0
}

// ByID returns a token, or nil. ID 0 is Root. To act for a caller, use ByCredential.
func (p *Policy) ByID(id ID) *Token {
	if id == Root.ID {
		return Root
	}
	return p.byID[id]
}

// Credential identifies a caller's token, and says how the caller got it. It reveals no secret. Raft commands, sign-ins
// and forwarded calls have it as JSON, so that the token can be checked again later. The zero value is Root.
type Credential struct {
	ID ID `json:"id,omitzero"`
	// Hash is that of the secret that the caller has shown, if any. So a rotation ends the credential.
	Hash string `json:"hash,omitzero"`
	// CommonName is the name in the caller's certificate, if the token is a fleet's.
	CommonName string `json:"common_name,omitzero"`
	// Subject is the identity provider's ID of the caller, if that is a person.
	Subject string `json:"subject,omitzero"`
	// GroupTokens lists the tokens from which a person has their rights, or is empty for other callers. The first one is
	// also in the field ID. Copies of the credential share the list, so don't change it.
	GroupTokens []ID `json:"parts,omitempty"`
}

// Equal reports whether all fields of two credentials are the same.
func (c Credential) Equal(other Credential) bool {
	return c.ID == other.ID && c.Hash == other.Hash && c.CommonName == other.CommonName &&
		c.Subject == other.Subject && slices.Equal(c.GroupTokens, other.GroupTokens)
}

// Encode returns the credential as JSON, for another node.
func (c Credential) Encode() []byte {
	encoded, _ := json.Marshal(c) // numbers and strings can't fail
	return encoded
}

// DecodeCredential undoes Encode. It returns nil if the input is empty or malformed.
func DecodeCredential(encoded []byte) (c *Credential) {
	if json.Unmarshal(encoded, &c) != nil {
		return nil
	}
	return c
}

// Credential returns what identifies t until it is rotated or revoked.
func (t *Token) Credential() Credential {
	if t.person != nil {
		return Credential{ID: t.ID, Subject: t.person.subject, GroupTokens: t.person.ids}
	}
	return Credential{ID: t.ID, Hash: t.Hash, CommonName: t.commonName}
}

// ByCredential returns the token that c identifies, or nil if it was revoked or rotated.
func (p *Policy) ByCredential(c Credential) *Token {
	if !p.Accepts(c) {
		return nil
	}

	t := p.ByID(c.ID)
	if isPerson := t.Group != ""; isPerson {
		combined, _ := join(c.Subject, p.groupTokensOf(c)) // nil after an error
		return combined
	}
	return cmp.Or(p.byHash[c.Hash], t).forName(c.CommonName)
}

// Accepts reports whether ByCredential would return a token, which may have expired. It is cheaper.
func (p *Policy) Accepts(c Credential) bool {
	t := p.ByID(c.ID)
	switch {
	case t == nil:
		return false
	case t.isFleet(): // a newer token may have taken the certificate out of the fleet
		return p.forCertificate(c.CommonName) == t
	case t.Group != "": // a person's credential ends when any of its tokens is revoked
		return p.groupTokensOf(c) != nil
	case c.Hash != t.Hash: // it may be an old secret
		t = cmp.Or(p.byHash[c.Hash], t)
	}
	return c.Equal(t.Credential())
}

// BySecret returns the token with this secret, or nil. It compares hashes, so its timing reveals
// nothing about the secrets.
func (p *Policy) BySecret(secret string) *Token { return p.byHash[HashSecret(secret)] }

// ByCertificate returns the token for a client certificate, or nil.
func (p *Policy) ByCertificate(commonName string) *Token {
	return p.forCertificate(commonName).forName(commonName)
}

// Tokens returns the tokens that the given token may see, oldest first. A token sees itself and its descendants, and an
// operator sees all tokens.
func (p *Policy) Tokens(by *Token) []*Token {
	return slices.DeleteFunc(slices.Clone(p.tokens), func(t *Token) bool { return !p.manages(by, t) })
}

// Tenant returns the top token of t's tenant. That is t's oldest ancestor that isn't an operator, or t itself if there
// is no such ancestor. A tenant consists of the top token and its descendants. Nodes count stored bytes and share
// their capacity by tenant, so creating more tokens doesn't give a tenant a larger share.
func (p *Policy) Tenant(t *Token) *Token {
	for up := range p.lineage(t.ID) {
		if !up.Operator() {
			t = up
		}
	}
	return t
}

// Depth returns the number of a token's ancestors, including Root.
func (p *Policy) Depth(t *Token) int { return len(slices.Collect(p.lineage(t.ID))) }

// lineage ranges over a token and its ancestors, except Root.
func (p *Policy) lineage(id ID) iter.Seq[*Token] {
	return func(yield func(*Token) bool) {
		for t := p.byID[id]; t != nil && yield(t); t = p.byID[t.Parent] {
		}
	}
}

// descends reports whether t is the given ancestor or one of its descendants.
func (p *Policy) descends(t, ancestor *Token) bool {
	for up := range p.lineage(t.ID) {
		if up.ID == ancestor.ID {
			return true
		}
	}
	return ancestor == Root
}

// manages reports whether the token "by" may see t: it is an operator's, or t itself, or one of t's ancestors. For a
// person, the token of any group counts.
func (p *Policy) manages(by, t *Token) bool {
	isAncestor := func(own *Token) bool { return p.descends(t, own) }
	return by.Operator() || slices.ContainsFunc(by.UnderlyingTokens(), isAncestor)
}

// savedPolicy is a Policy in a snapshot.
type savedPolicy struct {
	Tokens   []*Token         `json:"tokens,omitempty"`
	Subtrees map[string]Limit `json:"subtrees,omitempty"`
	Defaults Quota            `json:"defaults,omitzero"`

	Certificates certificates  `json:"certificates,omitzero"`
	Predecessors []predecessor `json:"predecessors,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (p *Policy) MarshalJSON() ([]byte, error) {
	return strictjson.Marshal(savedPolicy{p.tokens, p.subtrees, p.defaults, p.certificates, p.predecessors})
}

// UnmarshalJSON implements json.Unmarshaler.
func (p *Policy) UnmarshalJSON(b []byte) error {
	var saved savedPolicy
	if err := strictjson.Unmarshal(b, &saved); err != nil {
		return err
	}

	for i, t := range saved.Tokens {
		if t == nil || t.Parent >= t.ID {
			return fmt.Errorf("%w: token %d is empty or older than its parent", ErrInvalid, i)
		}
		if err := t.prepare(); err != nil {
			return err
		}
	}

	*p = *newPolicy(saved.Tokens, saved.Subtrees, saved.Defaults)
	p.certificates = saved.Certificates
	p.predecessors = saved.Predecessors
	return nil
}
