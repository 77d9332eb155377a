package access

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"chorale/internal/topic"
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
		"with a name of 256 bytes": {Name: "a*", Rights: publish(strings.Repeat("d", 1000) + "/{name}")},
		`name "a b": want 1 to 63`: {Name: "a b", Hash: "x"},
		`name "a:b": want 1 to 63`: {Name: "a:b", Group: "g"},
		"want 1 to 64 characters":  {Name: strings.Repeat("/", 100)},
		"without control char":     {Name: "a\x1b[2J"},
	} {
		_, err := new(Policy).Apply(1, Change{Create: token})
		if !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", token, err, want)
		}
	}
	if _, err := delegated(t).Apply(9, Change{By: tenant, Create: fleet("a*", "a/b")}); !errors.Is(err, ErrDenied) {
		t.Errorf("a tenant has created a fleet: %v", err)
	}
}

func TestCertificateGetsTheClosestToken(t *testing.T) {
	p := withTokens(t, fleet("*", "all"), fleet("s-*", "short"), fleet("s-1*", "long"),
		&Token{Name: "s-12"}, &Token{Name: "s-13", Hash: "secret"}, &Token{Name: "*.example.org"}, fleet("s-1**", "star"))
	for name, want := range map[string]string{
		"x":    "1.x all/x/**",
		"s-2":  "2.s-2 short/s-2/**",
		"s-1":  "3.s-1 long/s-1/**",
		"s-12": "4 ",
		"s-13": "3.s-13 long/s-13/**",

		"*.example.org": "6 ",
		"a.example.org": "1.a.example.org all/a.example.org/**",
		"s-1*":          "7.s-1%2A star/s-1%2A/**",
		"_a/b: ä%":      "1.%5Fa%2Fb: ä%25 all/%5Fa%2Fb: ä%25/**",
	} {
		token := p.ByCertificate(name)
		if got := token.Identity() + " " + strings.Join(token.Publish, ","); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
		if again := p.ByCredential(token.Credential()); again.Identity() != token.Identity() {
			t.Errorf("%s: its credential gives %s", name, again.Identity())
		}
	}
	for _, c := range []Credential{
		{ID: 1}, {ID: 1, CommonName: "s-2"}, {ID: 3, CommonName: "s-12"}, {ID: 4, CommonName: "s-12"}, {CommonName: "s-12"},
	} {
		if p.Accepts(c) || p.ByCredential(c) != nil {
			t.Errorf("%+v is accepted", c)
		}
	}
}

// TestHostileNames checks that a certificate reaches only its own subtree, whatever its name is.
func TestHostileNames(t *testing.T) {
	own := []string{"{name}/**"}
	p := withTokens(t, &Token{Name: "*", Rights: Rights{Publish: own, Subscribe: own}})
	parts := []string{
		"a", "A", "*", "**", "/", "+", "#", "{name}", "%", "%2A", "%2F", "%5F", "%24", "%25", ".", "_", "_audit", "$", "1:",
		" ", "ä", strings.Repeat("😀", 32),
	}
	names := slices.Clone(parts)
	for _, first := range parts {
		for _, second := range parts {
			names = append(names, first+second)
		}
	}
	slices.Sort(names)
	taken := map[string]string{}
	for _, name := range slices.Compact(names) {
		token := p.ByCertificate(name)
		if token == nil {
			t.Fatalf("%q has no rights", name)
		}
		level, c := strings.TrimSuffix(token.Publish[0], "/**"), *DecodeCredential(token.Credential().Encode())
		if topic.Validate(level) != nil || strings.Contains(level+token.Identity(), "/") ||
			topic.Reserved(level) {
			t.Errorf("%q becomes %q, which isn't one ordinary level", name, level)
		}
		if token.CheckPublish(level+"/x") != nil || token.CheckSubscribe(level+"/**") != nil ||
			token.CheckPublish("other/x") == nil {
			t.Errorf("%q has the rights %v", name, token.Rights)
		}
		if p.ByCredential(c).CommonName() != name || !p.Accepts(c) || p.Accepts(Credential{ID: 2, CommonName: name}) {
			t.Errorf("%q has the credential %+v", name, c)
		}
		for _, key := range []string{"level " + level, "identity " + token.Identity(), token.Publisher()} {
			if other, found := taken[key]; found {
				t.Errorf("%q and %q share the %s", name, other, key)
			}
			taken[key] = name
		}
	}
	for _, name := range []string{"", "a\n", "a\x00b", "\xff", "\ufeff", strings.Repeat("a", MaxCommonName+1)} {
		if p.ByCertificate(name) != nil {
			t.Errorf("%q has rights", name)
		}
	}
}

func TestFleetIsOneTenant(t *testing.T) {
	p := withTokens(t, fleet("*", "d"))
	a, b := p.ByCertificate("a"), p.ByCertificate("b")
	if sees := p.Oversees(a); !sees(a.Identity()) || sees(b.Identity()) {
		t.Error("a device must see its own connections, and no others")
	}
	if tenant := p.Tenant(a); tenant != p.Tenant(b) {
		t.Errorf("the tenant is %+v", tenant)
	}
	if got := p.StoredIn(Scope{Token: "*"}); len(got) != 1 || got[0] != "d/*/**" {
		t.Errorf("the fleet's quota counts %q", got)
	}
}
