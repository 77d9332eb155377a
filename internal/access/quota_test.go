package access

import (
	"errors"
	"slices"
	"testing"
)

// TestQuotaChanges applies changes in order, and checks the quota of their scope after each.
func TestQuotaChanges(t *testing.T) {
	p := delegated(t)
	child := Scope{Token: "app"}
	below := Scope{Subtree: "a/b/c/**"}
	defaults := Scope{Default: true}
	type step struct {
		what              string
		by                Credential
		set, remove, want Quota
		err               error
	}
	steps := []step{
		{"the tenant sets a limit", tenant, Quota{Bytes: 5}, Quota{}, Quota{Bytes: 5}, nil},
		{"and another, without knowing the first", tenant, Quota{Messages: 7}, Quota{}, Quota{Bytes: 5, Messages: 7}, nil},
		{"and loosens its own", tenant, Quota{Bytes: 9}, Quota{Messages: 1}, Quota{Bytes: 9}, nil},
		{"an operator takes over", ops, Quota{Bytes: 8}, Quota{}, Quota{Bytes: 8}, nil},
		{"the tenant raises the limit", tenant, Quota{Bytes: 9}, Quota{}, Quota{Bytes: 8}, ErrDenied},
		{"tightens it", tenant, Quota{Bytes: 7}, Quota{}, Quota{Bytes: 7}, nil},
		{"removes it", tenant, Quota{}, Quota{Bytes: 1}, Quota{Bytes: 7}, ErrDenied},
		{"removes the quota", tenant, Quota{}, Quota{}, Quota{Bytes: 7}, ErrDenied},
		{"another operator removes it", other, Quota{}, Quota{}, Quota{}, nil},
		{"the tenant owns the next one", tenant, Quota{Bytes: 1}, Quota{}, Quota{Bytes: 1}, nil},
		{"and removes it", tenant, Quota{}, Quota{}, Quota{}, nil},
	}
	for scope, steps := range map[Scope][]step{
		child: append(slices.Clone(steps),
			step{"stored bytes of a child", ops, Quota{StoredBytes: 1}, Quota{}, Quota{}, ErrInvalid}),
		below: steps,
		{Subtree: "_unknown/**"}: {
			{"a reserved name that has no topics", ops, Quota{Bytes: 1}, Quota{}, Quota{}, ErrInvalid},
		},
		defaults: {
			{"a tenant sets the default", tenant, Quota{Bytes: 1}, Quota{}, Quota{}, ErrDenied},
			{"topics", ops, Quota{Topics: 1}, Quota{}, Quota{}, ErrInvalid},
		},
	} {
		for _, s := range steps {
			next, err := p.Apply(10, Change{By: s.by, Limit: &Limit{Scope: scope, Quota: s.set}, Remove: s.remove})
			if err == nil {
				p = next
			}
			var got Quota
			for _, l := range p.Limits(Root) {
				if l.Scope == scope {
					got = l.Quota
				}
			}
			if !errors.Is(err, s.err) || got != s.want {
				t.Errorf("%v: %s: got %+v, %v; want %+v, %v", scope, s.what, got, err, s.want, s.err)
			}
		}
	}
}

// TestDefaultQuota checks that a new tenant gets the default once, however many tokens it creates.
func TestDefaultQuota(t *testing.T) {
	p, quota := delegated(t), Quota{Messages: 5, StoredBytes: 6}
	create := func(by Credential, name, admin string) Change {
		return Change{By: by, Create: &Token{Name: name, Hash: name, Rights: Rights{Admin: []string{admin}}}}
	}
	for i, c := range []Change{
		{Limit: &Limit{Scope: Scope{Default: true}, Quota: quota}},
		create(ops, "new", "n/**"), create(Credential{ID: 11, Hash: "new"}, "child", "n/**"),
		create(ops, "operator", "**"),
	} {
		var err error
		if p, err = p.Apply(uint64(10+i), c); err != nil {
			t.Fatal(err)
		}
	}
	shared := []Limit{{Scope: Scope{Token: "new"}, Quota: quota}}
	for name, want := range map[string][]Limit{"new": shared, "child": shared, "operator": nil, "tenant": nil} {
		if got := p.TokenLimits(p.byName[name].ID); !slices.Equal(got, want) {
			t.Errorf("%s has the quotas %v, want %v", name, got, want)
		}
	}
	child := Credential{ID: 12, Hash: "child"}
	if _, err := p.Apply(20, Change{By: child, Limit: &Limit{Scope: Scope{Token: "new"}}}); err == nil {
		t.Error("a child has removed the quota of its tenant")
	}
}
