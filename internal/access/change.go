package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// This file applies changes of tokens and quotas. Every node does that in the order of the Raft log, and gets a new
// immutable Policy. Tokens form a tree, in which each is a child of its creator. A token manages itself and its
// descendants. An operator (an administrator of **) manages all tokens.

const (
	// maxEntries limits the number of tokens in a cluster, and separately the number of subtrees with a quota.
	maxEntries = 10_000
	// maxDepth limits the number of ancestors of a token, including Root.
	maxDepth = 8
)

// Change is the command that changes a policy. Besides By, Now, Remove and KeepProducers, exactly one field is set.
type Change struct {
	By Credential `json:"by,omitzero"` // of the token that makes the change
	// Create adds a child of By. Apply sets its ID, Parent and Origin, and makes it expire no later than its parent.
	Create *Token `json:"create,omitzero"`
	// Now is the leader's time, in ns since 1970 UTC. Create can remove tokens that have expired by then, and
	// Rotate refuses them unless it gives them a new lifetime.
	Now int64 `json:"now,omitzero"`
	// Revoke deletes the token with this name and its descendants.
	Revoke string    `json:"revoke,omitzero"`
	Rotate *Rotation `json:"rotate,omitzero"`
	// KeepProducers makes Create and Revoke pass on the producers of removed tokens; see successor.go. The leader sets it
	// from feature level 2 on.
	KeepProducers bool `json:"keep_producers,omitzero"`
	// Limit changes a quota. It sets the limits that aren't 0 in it, and removes those that aren't 0 in Remove. The
	// others stay, so concurrent changes of different limits don't undo each other. If the change names no limit at
	// all, it removes the quota.
	Limit  *Limit `json:"limit,omitzero"`
	Remove Quota  `json:"remove,omitzero"`

	Certificates *CertificateChange `json:"certificates,omitzero"`
}

// Apply returns the policy after the change in the Raft entry with the given index. The rights of c.By are checked in
// log order, so a token can change nothing after it was revoked or rotated.
func (p *Policy) Apply(index uint64, c Change) (*Policy, error) {
	by := p.ByCredential(c.By)
	switch {
	case by == nil:
		return nil, ErrRevoked
	case c.Certificates != nil:
		return p.changeCertificates(by, *c.Certificates)
	case len(by.Admin) == 0:
		return nil, by.CheckAdmin(everything)
	case by.person != nil:
		return p.applyAsPerson(index, by, c)
	}
	return p.applyAs(index, by, c)
}

// applyAs makes a change for a token that has admin rights.
func (p *Policy) applyAs(index uint64, by *Token, c Change) (*Policy, error) {
	switch {
	case c.Create != nil:
		return p.create(by, ID(index), c)
	case c.Rotate != nil:
		return p.rotate(by, *c.Rotate, c.Now)
	case c.Limit != nil && c.Limit.Default:
		return p.limitNewTenants(by, *c.Limit, c.Remove)
	case c.Limit != nil && c.Limit.Token != "":
		return p.limitToken(by, *c.Limit, c.Remove)
	case c.Limit != nil:
		return p.limitSubtree(by, *c.Limit, c.Remove)
	}
	return p.revoke(by, c)
}

func (p *Policy) create(by *Token, id ID, c Change) (*Policy, error) {
	t := *c.Create
	if err := t.prepare(); err != nil {
		return nil, err
	}

	if err := by.CheckAdmin(slices.Concat(t.Publish, t.Subscribe, t.Admin)...); err != nil {
		return nil, err
	}
	if t.Group != "" && !by.Operator() { // a tenant could otherwise take over the quota of another tenant's people
		return nil, fmt.Errorf("%w: only the administrator of ** can give rights to a group: "+
			"ask an operator, or create a token with a secret", ErrDenied)
	}
	if t.Hash == "" && !by.Operator() { // the name doesn't say which tenant the owner of the certificate belongs to
		return nil, fmt.Errorf("%w: only the administrator of ** can give rights to a client certificate: "+
			"ask an operator, or create a token with a secret", ErrDenied)
	}
	if t.Operate && !by.Operator() {
		return nil, fmt.Errorf("%w: only the administrator of ** can grant the right to operate the cluster", ErrDenied)
	}

	if p.Depth(by) >= maxDepth {
		return nil, fmt.Errorf(
			"%w: tokens can be nested at most %d levels deep: create this one with an ancestor of token %s",
			ErrInvalid, maxDepth, by.Name)
	}
	roomy, err := p.makeRoom(by, &t, c)
	if err != nil {
		return nil, err
	}

	t.ID = id
	t.Parent = by.ID
	if by.Operator() && !t.Operator() { // the token begins a tenant; all other tokens share the quota of their tenant
		t.Quota = p.defaults
	}
	t.Expires = earliest(t.Expires, p.ByID(by.ID).Expires) // by itself expires sooner if the caller has an old secret

	next := p.with(append(slices.Clone(roomy.tokens), &t), p.subtrees, p.defaults)
	if c.KeepProducers {
		next.rememberRemoved(p)
		next.succeed(&t)
	}
	return next, nil
}

func tooMany(what string) error {
	return fmt.Errorf("%w: too many %s: a cluster can have %d: remove unused ones", ErrInvalid, what, maxEntries)
}

// managed returns a copy of the named token, if manager manages it. The error omits the name, because the user
// may have passed a secret as the name by mistake.
func (p *Policy) managed(manager *Token, name string) (Token, error) {
	t := p.byName[name]
	if t == nil || !p.manages(manager, t) {
		return Token{}, fmt.Errorf("token %w: chorale tokens list shows the names of the tokens that you manage", ErrNotFound)
	}
	return *t, nil
}

func (p *Policy) replace(t Token) *Policy {
	tokens := slices.Clone(p.tokens)
	tokens[slices.Index(tokens, p.byID[t.ID])] = &t
	return p.with(tokens, p.subtrees, p.defaults)
}

func (p *Policy) revoke(by *Token, c Change) (*Policy, error) {
	revoked, err := p.managed(by, c.Revoke)
	if err != nil {
		return nil, err
	}

	next := p.without(map[ID]bool{revoked.ID: true})
	if c.KeepProducers {
		next.rememberRemoved(p)
	}
	return next, nil
}

var errTopicsOfToken = fmt.Errorf("%w: a token can't have a topic limit, because topics don't belong to a token: "+
	"limit the topics of its subtree instead",
	ErrInvalid)

func (p *Policy) limitNewTenants(by *Token, l Limit, remove Quota) (*Policy, error) {
	switch {
	case !by.Operator():
		return nil, by.CheckAdmin(everything)
	case l.Token != "" || l.Subtree != "":
		return nil, fmt.Errorf("%w: the default quota is for all new tenants, not for one token or subtree", ErrInvalid)
	case l.Topics != 0:
		return nil, errTopicsOfToken
	}

	defaults, _ := p.defaults.with(l.Quota, remove)
	return p.with(p.tokens, p.subtrees, defaults), nil
}

func (p *Policy) limitToken(by *Token, l Limit, remove Quota) (*Policy, error) {
	t, err := p.managed(by, l.Token)
	switch {
	case err != nil:
		return nil, err
	case l.Subtree != "":
		return nil, fmt.Errorf("%w: a quota is for a token or for a subtree, not for both", ErrInvalid)
	case l.Topics != 0:
		return nil, errTopicsOfToken
	case t.ID == by.ID && !by.Operator():
		return nil, fmt.Errorf("%w: token %s can't change its own quota: ask the administrator who created it",
			ErrDenied, t.Name)
	case l.StoredBytes != 0 && p.Tenant(&t).ID != t.ID:
		return nil, fmt.Errorf(
			"%w: token %s shares the storage quota of the top-level token above it, and can't have its own: "+
				"limit the stored bytes of a subtree instead",
			ErrInvalid, t.Name)
	}

	// The highest ancestor that has set the quota owns it. Tokens below the owner may only tighten it.
	next, loosens := t.Quota.with(l.Quota, remove)
	switch {
	case by.Operator():
		t.QuotaOwner = Root.ID
	case t.Quota == Quota{} || p.descends(p.ByID(t.QuotaOwner), by):
		t.QuotaOwner = by.ID
	case loosens:
		return nil,
			fmt.Errorf("%w: an administrator above token %s has set the quota of token %s, so you can only tighten it: "+
				"ask that administrator", ErrDenied, by.Name, t.Name)
	}

	t.Quota = next
	return p.replace(t), nil
}

func (p *Policy) limitSubtree(by *Token, l Limit, remove Quota) (*Policy, error) {
	root, ok := strings.CutSuffix(l.Subtree, "/"+everything)
	if !ok || topic.Validate(root) != nil {
		return nil, fmt.Errorf("%w: quota for %.200q: want a subtree such as app/orders/**", ErrInvalid, l.Subtree)
	}
	if _, err := topic.ParseFilters(l.Subtree); err != nil { // such as _foo/**, which can never have a topic
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}

	if err := by.CheckAdmin(l.Subtree); err != nil {
		return nil, err
	}
	// A quota on a token's whole subtree is a limit on that token, so only a wider administrator may set it.
	if slices.Contains(by.Admin, l.Subtree) {
		return nil, fmt.Errorf("%w: token %s can set quotas only below %s: ask the administrator of a larger subtree",
			ErrDenied, by.Name, l.Subtree)
	}

	old := p.subtrees[root]
	next, loosens := old.with(l.Quota, remove)
	// The widest administrator who has set the quota owns it. Narrower ones can only tighten it.
	owner, err := by.OwnerAfterChange(l.Subtree, old.Owner, loosens)
	if err != nil {
		return nil, err
	}
	l.Quota = next
	l.Owner = owner

	subtrees := map[string]Limit{}
	maps.Copy(subtrees, p.subtrees)
	subtrees[root] = l
	if l.Quota == (Quota{}) {
		delete(subtrees, root)
	}
	if len(subtrees) > maxEntries {
		return nil, tooMany("quotas")
	}
	if quotaBytes(subtrees) > maxQuotaBytes {
		return nil, errQuotasTooLarge
	}
	return p.with(p.tokens, subtrees, p.defaults), nil
}
