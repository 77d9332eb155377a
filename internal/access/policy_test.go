package access

import (
	"encoding/json"
	"errors"
	"slices"
	"testing"

	"chorale/internal/topic"

	"pgregory.net/rapid"
)

var (
	ops    = Credential{ID: 1, Hash: HashSecret("ops")}
	tenant = Credential{ID: 2, Hash: HashSecret("tenant")}
	app    = Credential{ID: 3, Hash: HashSecret("app")}
	other  = Credential{ID: 4}
)

// delegated returns a policy with the tokens ops (1) > tenant (2) > app (3), and ops > other (4).
func delegated(t *testing.T) *Policy {
	p := new(Policy)
	for i, c := range []Change{
		{Create: &Token{Name: "ops", Hash: HashSecret("ops"), Rights: Rights{Admin: []string{"**"}}}},
		{By: ops, Create: &Token{
			Name: "tenant", Hash: HashSecret("tenant"), Rights: Rights{Admin: []string{"a/b/**"}, Subscribe: []string{"news"}},
		}},
		{By: tenant, Create: &Token{Name: "app", Hash: HashSecret("app"), Rights: Rights{Publish: []string{"a/b/c"}}}},
		{By: ops, Create: &Token{Name: "other", Rights: Rights{Admin: []string{"**"}}}},
	} {
		var err error
		if p, err = p.Apply(uint64(i+1), c); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

func TestDelegation(t *testing.T) {
	grant := func(filter string) *Token {
		return &Token{Name: "new", Hash: "x", Rights: Rights{Subscribe: []string{filter}}}
	}
	limit := func(token, subtree string) *Limit {
		return &Limit{Scope: Scope{Token: token, Subtree: subtree}, Quota: Quota{Bytes: 1}}
	}
	for name, c := range map[string]struct {
		Change
		want error
	}{
		"grant the own subtree":       {Change{By: tenant, Create: grant("a/b/**")}, nil},
		"grant a wildcard inside":     {Change{By: tenant, Create: grant("a/b/*/x")}, nil},
		"grant a wildcard outside":    {Change{By: tenant, Create: grant("a/*/x")}, ErrDenied},
		"grant a longer name":         {Change{By: tenant, Create: grant("a/bc/**")}, ErrDenied},
		"grant what it only reads":    {Change{By: tenant, Create: grant("news")}, ErrDenied},
		"grant an invalid filter":     {Change{By: tenant, Create: grant("a/b/**/x")}, ErrInvalid},
		"create without admin rights": {Change{By: app, Create: &Token{Name: "new"}}, ErrDenied},
		"create after revocation":     {Change{By: Credential{ID: 9}, Create: &Token{Name: "new"}}, ErrDenied},
		"rotate with an old secret": {
			Change{By: Credential{ID: 2, Hash: "old"}, Rotate: rotation("tenant", "x")}, ErrDenied,
		},
		"take a name":             {Change{By: tenant, Create: &Token{Name: "ops", Hash: "x"}}, ErrInvalid},
		"claim a certificate":     {Change{By: tenant, Create: &Token{Name: "billing"}}, ErrDenied},
		"bind a certificate":      {Change{By: ops, Create: &Token{Name: "billing"}}, nil},
		"revoke a child":          {Change{By: tenant, Revoke: "app"}, nil},
		"revoke the parent":       {Change{By: tenant, Revoke: "ops"}, ErrNotFound},
		"revoke as an operator":   {Change{By: other, Revoke: "tenant"}, nil},
		"rotate a child":          {Change{By: tenant, Rotate: rotation("app", "x")}, nil},
		"rotate the parent":       {Change{By: other, Rotate: rotation("ops", "x")}, ErrDenied},
		"rotate a certificate":    {Change{Rotate: rotation("other", "x")}, ErrInvalid},
		"limit a child":           {Change{By: tenant, Limit: limit("app", "")}, nil},
		"limit itself":            {Change{By: tenant, Limit: limit("tenant", "")}, ErrDenied},
		"limit a sibling":         {Change{By: tenant, Limit: limit("other", "")}, ErrNotFound},
		"limit below its subtree": {Change{By: tenant, Limit: limit("", "a/b/c/**")}, nil},
		"limit its subtree":       {Change{By: tenant, Limit: limit("", "a/b/**")}, ErrDenied},
		"limit another subtree":   {Change{By: tenant, Limit: limit("", "a/c/**")}, ErrDenied},
		"limit a wildcard":        {Change{Limit: limit("", "a/*/**")}, ErrInvalid},
	} {
		if _, err := delegated(t).Apply(10, c.Change); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", name, err, c.want)
		}
	}
}

// TestCredentialsDontMix checks that a certificate can't stand in for a secret, or the other way round.
func TestCredentialsDontMix(t *testing.T) {
	p := delegated(t)
	if p.BySecret("ops") != p.ByID(1) || p.ByCertificate("other") != p.ByID(4) {
		t.Error("valid credentials are refused")
	}
	for i, found := range []*Token{
		p.ByCertificate("ops"), p.ByCertificate(""), p.BySecret(""), p.BySecret("other"), p.BySecret(HashSecret("ops")),
	} {
		if found != nil {
			t.Errorf("credentials %d give token %s", i, found.Name)
		}
	}
}

// TestNoEscalation applies random changes, with a snapshot after each. No token may outlive its parent, or reach a
// topic that its parent doesn't administer.
func TestNoEscalation(t *testing.T) {
	names := rapid.SampledFrom([]string{"p", "q", "r", "s", "t"})
	filters := rapid.SliceOfN(rapid.SampledFrom([]string{"**", "a/**", "a/b/**", "a/*", "*/b", "a/b", "ab/**"}), 0, 2)
	matches := func(name string, list []string) bool {
		f, err := topic.ParseFilters(list...)
		return err == nil && f.Match(name)
	}
	rapid.Check(t, func(t *rapid.T) {
		p := new(Policy)
		for index := uint64(1); index < 20; index++ {
			c := Change{By: rapid.SampledFrom(append(p.Tokens(Root), Root)).Draw(t, "by").Credential()}
			if name := names.Draw(t, "name"); p.byName[name] != nil {
				c.Revoke = name
			} else {
				rights := Rights{
					Publish: filters.Draw(t, "publish"), Subscribe: filters.Draw(t, "subscribe"), Admin: filters.Draw(t, "admin"),
				}
				c.Create = &Token{Name: name, Hash: name, Rights: rights, Expires: rapid.Int64Range(0, 3).Draw(t, "expires")}
			}
			next, err := p.Apply(index, c)
			if err != nil {
				continue
			}
			saved, err := json.Marshal(next)
			if p = new(Policy); err != nil || json.Unmarshal(saved, p) != nil || len(p.tokens) != len(next.tokens) {
				t.Fatalf("can't restore %s: %v", saved, err)
			}
			for _, token := range p.tokens {
				parent := p.ByID(token.Parent)
				if parent == nil || parent.Expires != 0 && (token.Expires == 0 || token.Expires > parent.Expires) {
					t.Fatalf("%+v outlives %+v", token, parent)
				}
				for _, name := range []string{"a", "ab", "a/b", "a/c", "c/b", "a/b/c", "a/c/c"} {
					publish := token.CheckPublish(name) == nil
					read := token.CheckSubscribe(name) == nil
					if publish != matches(name, slices.Concat(token.Publish, token.Admin)) ||
						read != matches(name, token.Readable()) ||
						(publish || read) && !matches(name, parent.Admin) {
						t.Fatalf("%s: publish %v, read %v for %+v, a child of %+v", name, publish, read, token, parent)
					}
				}
			}
		}
	})
}

func rotation(name, hash string) *Rotation { return &Rotation{Name: name, Hash: hash} }
