package openid_test

import (
	"context"
	"errors"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/node/service/openid"
	"chorale/node/service/openid/openidtest"

	"github.com/hashicorp/go-hclog"
)

func free() error { return nil }

// run returns a provider that pauses between its fetches.
func run(t *testing.T, c openid.Config, pause time.Duration) *openid.Provider {
	p, err := openid.New(c, hclog.NewNullLogger())
	must.OK(t, err)
	p.SetPause(pause)
	var running sync.WaitGroup
	running.Go(func() { p.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return p
}

func TestSettings(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	for flag, edits := range map[string][]func(*openid.Config){
		"oidc-issuer": {
			func(c *openid.Config) { c.Issuer = "" },
			func(c *openid.Config) { c.Issuer = "http://login.example" },
			func(c *openid.Config) { c.Issuer += "/.well-known/openid-configuration" },
		},
		"oidc-client-id":    {func(c *openid.Config) { c.ClientID = "" }},
		"oidc-groups-claim": {func(c *openid.Config) { c.GroupsClaim = "" }},
		"oidc-secret-file":  {func(c *openid.Config) { c.ClientSecretFile = missing }},
		"oidc-ca":           {func(c *openid.Config) { c.CAFile = "openid.go" }},
	} {
		for _, edit := range edits {
			c := openid.Config{Issuer: "https://login.example", ClientID: "chorale", GroupsClaim: "groups"}
			must.OK(t, c.Check())
			edit(&c)
			_, err := openid.New(c, hclog.NewNullLogger())
			if e, ok := errors.AsType[*openid.SettingError](err); !ok || e.Flag != flag {
				t.Errorf("%+v: got %v, want an error for %s", c, e, flag)
			}
		}
	}
}

func TestClaims(t *testing.T) {
	t.Parallel()
	type claims = openidtest.Claims
	issuer := openidtest.Start(t)
	const mail = "alice@example.org"
	for _, test := range []struct {
		claim  string
		claims claims
		name   string
		groups []string
	}{
		{"groups", claims{"groups": []any{"a", 1, "b"}, "SUB": "mallory"}, mail, []string{"a", "b"}},
		{"realm_access.roles", claims{"realm_access": claims{"roles": []string{"r"}}}, mail, []string{"r"}},
		{"https://example.org/roles", claims{"https://example.org/roles": "r", "aud": "api"}, mail, []string{"r"}},
		{"email", claims{"email_verified": true}, mail, []string{mail}},
		{"email", claims{"email_verified": false, "preferred_username": "al"}, "al", nil},
		{"email", claims{"email_verified": "False"}, "id-of-alice", nil},
		{"sub", claims{"email": "two\nlines"}, "id-of-alice", []string{"id-of-alice"}},
	} {
		config := issuer.Config
		config.GroupsClaim, config.Audiences = test.claim, []string{"api"}
		got, err := run(t, config, 0).Verify(t.Context(), issuer.Sign(test.claims), free)
		must.OK(t, err)
		if got.Subject != "id-of-alice" || got.Name != test.name || !slices.Equal(got.Groups, test.groups) {
			t.Errorf("%+v: got %+v", test, got)
		}
	}
}

func TestProviderWithUnknownCA(t *testing.T) {
	t.Parallel()
	issuer := openidtest.Start(t)
	config := issuer.Config
	config.CAFile = ""
	if _, err := run(t, config, 0).Verify(t.Context(), issuer.JWT(), free); !errors.Is(err, openid.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}

// TestUnauthenticatedCallersCauseNoFetches lets the pause between two fetches outlast the test.
func TestUnauthenticatedCallersCauseNoFetches(t *testing.T) {
	t.Parallel()
	issuer, forger := openidtest.Start(t), openidtest.Start(t)
	forger.Config.Issuer = issuer.Config.Issuer
	p := run(t, issuer.Config, time.Hour)
	for { // the first fetch may have begun before Verify waits for one
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		_, err := p.Verify(ctx, issuer.JWT(), free)
		cancel()
		if err == nil {
			break
		}
	}
	unknownKey := forger.JWT()
	for range 20 {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
		if _, err := p.Verify(ctx, unknownKey, free); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("an unknown key must wait for the next fetch, but got %v", err)
		}
		cancel()
	}
	if n := issuer.KeyRequests.Load(); n != 1 {
		t.Errorf("%d requests for the keys", n)
	}
}

// TestUnauthenticatedCallersDontEmptyTheCache matters because a JWT that isn't in the cache waits in the same queue as
// unauthenticated callers.
func TestUnauthenticatedCallersDontEmptyTheCache(t *testing.T) {
	t.Parallel()
	issuer, forger := openidtest.Start(t), openidtest.Start(t)
	forger.Config.Issuer = issuer.Config.Issuer
	p, jwt := run(t, issuer.Config, 0), issuer.JWT()
	_, err := p.Verify(t.Context(), jwt, free)
	must.OK(t, err)
	if _, err := p.Verify(t.Context(), forger.JWT(), free); !errors.Is(err, openid.ErrRefused) {
		t.Fatalf("a forged JWT: got %v", err)
	}
	_, err = p.Verify(t.Context(), jwt, func() error { return errors.New("the JWT was verified again") })
	must.OK(t, err)
}

func TestLogin(t *testing.T) {
	t.Parallel()
	issuer := openidtest.Start(t)
	issuer.Config.Audiences = []string{"api"}
	p := run(t, issuer.Config, 0)
	begin := func(c openidtest.Claims) (l openid.Login, state, code string) {
		l, page, err := p.BeginLogin(t.Context(), "https://console.example/")
		must.OK(t, err)
		u, err := url.Parse(page)
		must.OK(t, err)
		if strings.Contains(page, l.Secret) || u.Query().Get("scope") != "openid profile email" {
			t.Errorf("the page is %s", page)
		}
		state, code = issuer.Approve(page, c)
		return l, state, code
	}
	want := func(text string, l openid.Login, state, code string) {
		t.Helper()
		if _, err := p.FinishLogin(t.Context(), l, state, code); !errors.Is(err, openid.ErrRefused) ||
			!strings.Contains(err.Error(), text) {
			t.Errorf("got %v, want a refusal with %q", err, text)
		}
	}
	login, state, code := begin(nil)
	_, otherState, otherCode := begin(nil)
	want("hasn't begun", login, otherState, otherCode) // an attacker's link
	want("hasn't begun", openid.Login{RedirectURI: login.RedirectURI}, state, code)
	want("invalid_grant", login, state, otherCode) // a stolen code
	_, err := p.FinishLogin(t.Context(), login, state, code)
	must.OK(t, err)
	want("invalid_grant", login, state, code)
	for _, c := range []openidtest.Claims{{"nonce": "other"}, {"nonce": nil}, {"aud": "api"}} {
		login, state, code = begin(c)
		want("another login", login, state, code)
	}
	login, state, code = begin(nil)
	issuer.Down.Store(true)
	if _, err := p.FinishLogin(t.Context(), login, state, code); !errors.Is(err, openid.ErrUnavailable) {
		t.Errorf("while the provider is down: got %v", err)
	}
}
