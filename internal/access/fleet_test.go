package access

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"chorale/internal/topic"

	"pgregory.net/rapid"
)

func fleet(name, subtree string) *Token {
	own := []string{subtree + "/{name}/**"}
	return &Token{Name: name, Rights: Rights{Publish: own, Subscribe: own}}
}

// withTokens returns a policy that has been through a snapshot. The IDs of its tokens count from 1.
func withTokens(t testing.TB, tokens ...*Token) *Policy {
	p := new(Policy)
	for i, token := range tokens {
		var err error
		if p, err = p.Apply(uint64(i+1), Change{Create: token}); err != nil {
			t.Fatal(err)
		}
	}
	saved, err := json.Marshal(p)
	if p = new(Policy); err != nil || json.Unmarshal(saved, p) != nil {
		t.Fatalf("can't restore %s: %v", saved, err)
	}
	return p
}

func TestInvalidFleets(t *testing.T) {
	publish := func(filter string) Rights { return Rights{Publish: []string{filter}} }
	for want, token := range map[string]*Token{
		"add --certificate":        {Name: "a*", Hash: "x"},
		"can't have admin rights":  {Name: "a*", Rights: Rights{Admin: []string{"d/{name}/**"}}},
		"must be a whole level":    {Name: "a*", Rights: publish("d/x{name}")},
		"needs a token for many":   {Name: "a", Rights: publish("d/{name}")},
		"with a name of 63 bytes":  {Name: "a*", Rights: publish(strings.Repeat("d", 1000) + "/{name}")},
		`name "**": want 1 to 63`:  {Name: "**"},
		`name "a*b": want 1 to 63`: {Name: "a*b"},
	} {
		_, err := new(Policy).Apply(1, Change{Create: token})
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", token, err, want)
		}
	}
	if _, err := delegated(t).Apply(9, Change{By: team, Create: fleet("a*", "a/b")}); !errors.Is(err, ErrDenied) {
		t.Errorf("a team has created a fleet: %v", err)
	}
}

func TestCertificateGetsTheClosestToken(t *testing.T) {
	p := withTokens(t, fleet("*", "all"), fleet("s-*", "short"), fleet("s-1*", "long"),
		&Token{Name: "s-12"}, &Token{Name: "s-13", Hash: "secret"})
	for name, want := range map[string]string{
		"x":    "1.x all/x/**",
		"s-2":  "2.s-2 short/s-2/**",
		"s-1":  "3.s-1 long/s-1/**",
		"s-12": "4 ",
		"s-13": "3.s-13 long/s-13/**",
	} {
		token := p.ByCertificate(name)
		if got := token.Identity() + " " + strings.Join(token.Publish, ","); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
		if again := p.ByCredential(token.Credential()); again.Identity() != token.Identity() {
			t.Errorf("%s: its credential gives %s", name, again.Identity())
		}
	}
	for _, c := range []Credential{{1, ""}, {1, "*"}, {1, "s-2"}, {3, "s-12"}, {4, "s-12"}} {
		if p.Accepts(c) || p.ByCredential(c) != nil {
			t.Errorf("%+v is accepted", c)
		}
	}
}

// TestHostileNames checks that a certificate reaches only its own subtree, whatever its name is.
func TestHostileNames(t *testing.T) {
	p := withTokens(t, fleet("*", "d"), fleet("a*", "d"))
	parts := rapid.SampledFrom([]string{
		"a", "b", "*", "**", "/", "+", "#", "{name}", "%", "%2A", ".", "_", "$", ":", " ", "\n", "\x00", "ä", "\xff",
		strings.Repeat("a", 62),
	})
	rapid.Check(t, func(t *rapid.T) {
		name := strings.Join(rapid.SliceOfN(parts, 0, 3).Draw(t, "name"), "")
		token := p.ByCertificate(name)
		if token == nil {
			return
		}
		own := "d/" + name
		if topic.Validate(own) != nil || strings.Contains(token.Identity(), "/") {
			t.Fatalf("%q is accepted, but isn't one level", name)
		}
		if token.CheckPublish(own+"/x") != nil || token.CheckSubscribe(own+"/**") != nil {
			t.Fatalf("%q can't use its subtree", name)
		}
		for _, other := range []string{"d", "d/other", "d/other/x", "d/{name}", own + "x", "d/*", "d/**"} {
			if token.CheckPublish(other) == nil || token.CheckSubscribe(other) == nil {
				t.Fatalf("%q reaches %s", name, other)
			}
		}
	})
}

func TestFleetIsOneTeam(t *testing.T) {
	p := withTokens(t, fleet("*", "d"))
	a, b := p.ByCertificate("a"), p.ByCertificate("b")
	if sees := p.Oversees(a); !sees(a.Identity()) || sees(b.Identity()) {
		t.Error("a device must see its own connections, and no others")
	}
	if team := p.Team(a); team != p.Team(b) || !team.Owns("d/b/x") || team.Owns("e/b") {
		t.Errorf("the team is %+v", team)
	}
	if got := p.StoredIn(Scope{Token: "*"}); len(got) != 3 || got[0] != "d/*/**" || got[1] != "_retained/d/*/**" {
		t.Errorf("the fleet's quota counts %q", got)
	}
}
