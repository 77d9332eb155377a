package raftfsm

import (
	"fmt"
	"slices"
	"strings"

	"chorale/internal/access"
	"chorale/internal/retention"
)

// This file sets and removes rules. A rule is the retention policy for one filter. retention.go and keep.go apply them.
//
// Several administrators can have the right to one filter, and a narrower one must not undo the limit of a wider one.
// So each rule has an owner. For example, an administrator of shop/** limits shop/eu/** to 30 days, which makes shop/**
// the owner. An administrator of only shop/eu/** may tighten the rule to 7 days, but may not loosen or remove it.

// OwnedRule is a retention rule that is in force.
type OwnedRule struct {
	retention.Rule `json:"rule,omitzero"`
	// Owner is the filter that a token must administer to loosen or remove the rule.
	Owner string `json:"owner,omitzero"`
	// Tenant is the tenant that has last changed the rule, or 0 for an operator. The leader checks limits on size and
	// number with one worker per tenant, so that one tenant's costly rules can't occupy all workers.
	Tenant access.ID `json:"tenant,omitzero"`
}

// SetRules is the command that changes the retention rules of some filters, all or none. Each rule replaces the one
// with the same filter, and a rule without limits removes it. The rules of other filters stay. So repeating the
// command changes nothing.
type SetRules struct {
	ID    ChangeID          `json:"id,omitzero"` // the same in each retry; optional
	By    access.Credential `json:"by,omitzero"` // identifies the caller's token
	Rules []retention.Rule  `json:"rules,omitempty"`
	// Version, if not 0, is a Raft index from before the request was sent. The command is refused if the rule of one of
	// its filters has changed since, so that a delayed request can't undo a newer change.
	Version uint64 `json:"version,omitzero"`
}

// setRules applies a SetRules. It checks the rights of c.By here, because an earlier entry may have revoked them. It
// ignores a command whose ID it has applied before, so a late retry can't undo a newer change. Its errors wrap
// retention.ErrBad, access.ErrDenied or ErrPolicyChanged.
func (f *FSM) setRules(index uint64, c SetRules) error {
	by := f.state.access.ByCredential(c.By)
	if by == nil {
		return access.ErrRevoked
	}

	// The parts of a person's token can belong to several tenants. The part with the right to the first filter counts.
	tenant := f.state.access.Tenant(by)
	if len(c.Rules) > 0 {
		tenant = f.state.access.Tenant(by.TokenToAdminister(c.Rules[0].Filter))
	}
	return f.once(c.ID, tenant.ID, func() error { return f.changeRules(index, c, by, tenant) })
}

// changeRules works on a copy of the rules, so that a refusal changes nothing.
func (f *FSM) changeRules(index uint64, c SetRules, by, tenant *access.Token) error {
	old := f.state.subtrees
	next := Subtrees{slices.Clone(old.Rules), old.TrimPoints}

	var filters []string
	for _, r := range c.Rules {
		if slices.Contains(filters, r.Filter) {
			return fmt.Errorf("%w: %q occurs twice", retention.ErrBad, r.Filter)
		}
		if err := next.set(r, by, tenant); err != nil {
			return err
		}
		if err := f.state.versions.checkVersion(r.Filter, c.Version); err != nil {
			return err
		}
		filters = append(filters, r.Filter)
	}

	if len(next.Rules) > retention.MaxRules {
		return fmt.Errorf("%w: the cluster can have at most %d policies: remove one first, "+
			"and replace the policies of similar subtrees with one for a wider filter", retention.ErrBad, retention.MaxRules)
	}
	if len(next.Rules) == 0 {
		next.Rules = nil // as after a restore, so that all nodes write the same snapshot
	}

	next.TrimPoints = f.dropLeftovers(next, filters)
	f.notePolicies(index, filters...)
	f.setSubtrees(next)
	return nil
}

// set adds, replaces or removes the rule for r.Filter, if the token "by" may do that. It changes s.Rules in place.
func (s *Subtrees) set(r retention.Rule, by, tenant *access.Token) error {
	err := r.Check()
	if r.Unlimited() { // a removal needs only a valid filter
		err = retention.CheckFilter(r.Filter)
	}
	if err != nil {
		return err
	}

	i, exists := s.find(r.Filter)
	if !exists {
		s.Rules = slices.Insert(s.Rules, i, OwnedRule{})
	}

	// The owner becomes the token's admin filter if that covers the old owner, or if the rule is new. Otherwise the owner
	// stays, and loosening is an error. A removal counts as loosening.
	old := s.Rules[i]
	owner, err := by.OwnerAfterChange(r.Filter, old.Owner, r.Loosens(old.Rule))
	switch {
	case err != nil:
		return err
	case r.Unlimited():
		s.Rules = slices.Delete(s.Rules, i, i+1)
	case by.Operator():
		s.Rules[i] = OwnedRule{Rule: r, Owner: owner}
	default:
		s.Rules[i] = OwnedRule{Rule: r, Owner: owner, Tenant: tenant.ID}
	}
	return nil
}

// find returns the index in s.Rules at which the rule for a filter is, or would be inserted.
func (s Subtrees) find(filter string) (i int, exists bool) {
	return slices.BinarySearchFunc(s.Rules, filter, func(r OwnedRule, filter string) int {
		return strings.Compare(r.Filter, filter)
	})
}

// checkInForce refuses to raise a trim point if its rule was removed or loosened after the leader proposed that.
func (s Subtrees) checkInForce(r retention.Rule) error {
	if i, exists := s.find(r.Filter); !exists || s.Rules[i].Loosens(r) {
		return fmt.Errorf("%w: the rule for %s was removed or loosened", ErrNotExpired, r.Filter)
	}
	return nil
}

// PlainRules returns the rules without their owners.
func (s Subtrees) PlainRules() (out []retention.Rule) {
	for _, r := range s.Rules {
		out = append(out, r.Rule)
	}
	return out
}
