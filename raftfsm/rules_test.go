package raftfsm

import (
	"errors"
	"fmt"
	"testing"

	"chorale/internal/access"
	"chorale/internal/retention"
)

// token creates a token that administers a filter.
func (f *fixture) token(by access.Credential, name, admin string) access.Credential {
	t := access.Token{Name: name, Hash: access.HashSecret(name), Rights: access.Rights{Admin: []string{admin}}}
	f.must(Encode(access.Change{By: by, Create: &t}))
	p, _ := f.fsm.Access()
	return p.BySecret(name).Credential()
}

func TestOnlyOwnersLoosenRules(t *testing.T) {
	f := newFixture(t, 1<<20)
	var operator access.Credential
	tenant := f.token(operator, "tenant", "a/**")
	child := f.token(tenant, "child", "a/b/**")
	successor := f.token(operator, "successor", "a/**")
	revoked := f.token(operator, "revoked", "**")
	f.must(Encode(access.Change{Revoke: "revoked"}))

	// Each case continues with the rules that the previous one has left.
	for _, c := range []struct {
		what string
		by   access.Credential
		rule retention.Rule
		want error
	}{
		{"the operator sets a limit", operator, retention.Rule{Filter: "a/**", Bytes: 100}, nil},
		{"remove it", tenant, retention.Rule{Filter: "a/**"}, access.ErrDenied},
		{"raise it", tenant, retention.Rule{Filter: "a/**", Bytes: 101}, access.ErrDenied},
		{"replace it with another kind", tenant, retention.Rule{Filter: "a/**", Age: 1}, access.ErrDenied},
		{"tighten it", tenant, retention.Rule{Filter: "a/**", Age: 1, Bytes: 50}, nil},
		{"remove it after that", tenant, retention.Rule{Filter: "a/**"}, access.ErrDenied},
		{"remove it after a revocation", revoked, retention.Rule{Filter: "a/**"}, access.ErrDenied},
		{"the operator removes it", operator, retention.Rule{Filter: "a/**"}, nil},
		{"the child sets a limit", child, retention.Rule{Filter: "a/b/**", KeepLast: 5}, nil},
		{"the child raises its own", child, retention.Rule{Filter: "a/b/**", KeepLast: 6}, nil},
		{"the tenant takes it over", tenant, retention.Rule{Filter: "a/b/**", KeepLast: 7}, nil},
		{"the child raises the tenant's", child, retention.Rule{Filter: "a/b/**", KeepLast: 8}, access.ErrDenied},
		{"a token with the tenant's rights removes it", successor, retention.Rule{Filter: "a/b/**"}, nil},
		{"a foreign subtree", tenant, retention.Rule{Filter: "b/**", Age: 1}, access.ErrDenied},
	} {
		if err := f.apply(Encode(SetRules{By: c.by, Rules: []retention.Rule{c.rule}})).Err; !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.what, err, c.want)
		}
		f.restartFromSnapshot()
	}

	if rules := f.fsm.Subtrees().Rules; len(rules) != 0 {
		t.Errorf("rules are left: %v", rules)
	}
}

func TestTenantCanHaveAllRules(t *testing.T) {
	f := newFixture(t, 1<<20)
	c := SetRules{By: f.token(access.Credential{}, "tenant", "a/**")}
	for i := range retention.MaxRules {
		c.Rules = append(c.Rules, retention.Rule{Filter: fmt.Sprint("a/", i), Age: 1})
	}
	f.must(Encode(c))

	c.Rules = []retention.Rule{{Filter: "a/more", Age: 1}}
	if err := f.apply(Encode(c)).Err; !errors.Is(err, retention.ErrBad) {
		t.Errorf("one rule too many: got %v", err)
	}
}
