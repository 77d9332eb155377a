package access

import (
	"errors"
	"fmt"
	"testing"
)

// groupPolicy has tokens for the groups of these tests. Their IDs count from 1.
func groupPolicy(t *testing.T) *Policy {
	return withTokens(t,
		&Token{Name: "readers", Group: "all staff", Rights: Rights{Subscribe: []string{"news/**"}}},
		&Token{Name: "a", Group: "/a", Rights: Rights{Admin: []string{"a/**"}}},
		&Token{Name: "b", Group: "/b", Rights: Rights{Admin: []string{"b/**"}}},
		&Token{Name: "ops", Group: "ops", Rights: Rights{Admin: []string{"**"}}},
		&Token{Name: "guests", Group: "guests", Expires: 100, Rights: Rights{Publish: []string{"g"}}},
	)
}

func member(t *testing.T, p *Policy, groups ...string) *Token {
	t.Helper()
	own, err := p.ByGroups("auth0|é 1:2+3", groups, 50)
	if own == nil {
		t.Fatalf("the groups %q have no token: %v", groups, err)
	}
	return own
}

func TestRightsOfGroupsAddUp(t *testing.T) {
	p := groupPolicy(t)
	own := member(t, p, "guests", "unknown", "/a", "all staff", "/a")
	for _, own := range []*Token{own, p.ByCredential(own.Credential())} {
		err := errors.Join(own.CheckSubscribe("news/1", "a/**"), own.CheckPublish("g"), own.CheckPublish("a/1"))
		if err != nil {
			t.Error(err)
		}
		if own.CheckPublish("news/1") == nil || own.CheckSubscribe("b/1") == nil || own.Operator() {
			t.Errorf("too many rights: %+v", own.Rights)
		}
		if own.Name != "readers+a+guests" || own.ID != 1 || own.Expires != 100 || own.Subject() != "auth0|é 1:2+3" {
			t.Errorf("got %+v", own)
		}
	}
	if operator := member(t, p, "/a", "ops"); operator.ID != 4 || operator.Identity() != own.Identity() {
		t.Errorf("with other groups: ID %d, identity %s", operator.ID, operator.Identity())
	}
	if other, _ := p.ByGroups("other", []string{"/a"}, 0); other.Identity() == own.Identity() {
		t.Error("two subjects have one identity")
	}
	if expired, err := p.ByGroups("s", []string{"guests"}, 100); expired != nil || err != nil {
		t.Errorf("an expired token counts: %v, %v", expired, err)
	}
	if p.ByCertificate("ops") != nil || p.BySecret("") != nil || p.Accepts(Credential{ID: 4}) {
		t.Error("the token of a group works without a JWT")
	}
	if p, _ = p.Apply(9, Change{Revoke: "guests"}); p.Accepts(own.Credential()) {
		t.Error("the credential outlives one of its tokens")
	}
}

func TestChangesByPerson(t *testing.T) {
	p := groupPolicy(t)
	by := member(t, p, "all staff", "/a", "/b").Credential()
	child := func(filters ...string) *Token {
		return &Token{Name: "child", Hash: "h", Rights: Rights{Publish: filters}}
	}
	next, err := p.Apply(9, Change{By: by, Create: child("b/1")})
	if err != nil || next.ByID(9).Parent != 3 {
		t.Fatalf("want a child of token b: %v", err)
	}
	if _, err := next.Apply(10, Change{By: by, Revoke: "child"}); err != nil {
		t.Error(err)
	}
	if tenant := p.Tenant(p.ByCredential(by).TokenToAdminister("b/1/**")); tenant.Name != "b" {
		t.Errorf("a change below b counts for tenant %s", tenant.Name)
	}
	limit := func(name string) *Limit { return &Limit{Scope: Scope{Token: name}, Quota: Quota{Messages: 1}} }
	for name, c := range map[string]Change{
		"rights of two groups":    {Create: child("a/1", "b/1")},
		"binding a group":         {Create: &Token{Name: "x", Group: "x", Rights: Rights{Publish: []string{"a"}}}},
		"revoking a reader group": {Revoke: "readers"},
		"the quota of a group":    {Limit: limit("b")},
		"a secret for a group":    {Rotate: &Rotation{Name: "a", Hash: "h"}},
	} {
		c.By = by
		if _, err := p.Apply(9, c); err == nil {
			t.Errorf("%s is allowed", name)
		}
	}
}

func TestLimitsOfGroups(t *testing.T) {
	for _, token := range []*Token{
		{Name: "a", Group: "a\nb"}, {Name: "a*", Group: "a"}, {Name: "a", Group: "a", Hash: "h"},
	} {
		if _, err := new(Policy).Apply(1, Change{Create: token}); !errors.Is(err, ErrInvalid) {
			t.Errorf("%+v: got %v", token, err)
		}
	}
	var many []*Token
	for i := range maxJoined + 1 {
		many = append(many, &Token{Name: fmt.Sprint(i), Group: "g"})
	}
	if _, err := withTokens(t, many...).ByGroups("s", []string{"g"}, 0); !errors.Is(err, ErrDenied) {
		t.Errorf("too many tokens: got %v", err)
	}
	if _, err := groupPolicy(t).ByGroups("", []string{"ops"}, 0); !errors.Is(err, ErrInvalid) {
		t.Errorf("no subject: got %v", err)
	}
}
