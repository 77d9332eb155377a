package cli

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"chorale/client"
	"chorale/node/service/openid"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/gofrs/flock"
	"golang.org/x/oauth2"
)

// This file implements "chorale login" for a context, which is a saved connection to a cluster. The provider issues a
// short-lived ID token, a JWT that commands send to the nodes, and a refresh token, with which they get the next one.
// Both are saved in NAME.login, beside the context's file.

const (
	loginSuffix = ".login"
	// lockFile keeps two commands from renewing a login at once. Many providers accept a refresh token only once.
	lockFile = "logins.lock"
	// renewEarly is how long before its expiry a command replaces an ID token.
	renewEarly = 30 * time.Second
)

// Login is a user's login at an OpenID Connect provider. It belongs to a context, so its JWTs go to only one cluster.
type Login struct {
	Issuer   string   `json:"issuer"`
	ClientID string   `json:"client_id"`
	Scopes   []string `json:"scopes"` // in addition to openid
	CAFile   string   `json:"ca_file,omitempty"`

	// Both tokens are "" after a logout. Some providers give no refresh token.
	IDToken      string `json:"id_token,omitempty"`
	RefreshToken string `json:"refresh_token,omitempty"`
}

// User is what an ID token says. The command doesn't verify it, because the nodes do.
type User struct {
	Subject  string  `json:"sub"`
	Email    string  `json:"email"`
	Username string  `json:"preferred_username"`
	Expires  float64 `json:"exp"` // in seconds since 1970 UTC
}

// Name returns a name for people.
func (u User) Name() string { return cmp.Or(u.Email, u.Username, u.Subject) }

// User returns the zero value if there is no valid ID token.
func (l *Login) User() (u User) {
	_, rest, _ := strings.Cut(l.IDToken, ".")
	encoded, _, _ := strings.Cut(rest, ".")
	payload, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || json.Unmarshal(payload, &u) != nil {
		return User{}
	}
	return u
}

// left returns how long the ID token is still valid.
func (l *Login) left() time.Duration { return time.Until(time.Unix(int64(l.User().Expires), 0)) }

// provider is what a command needs for requests to a login's provider.
type provider struct {
	*oauth2.Config
	client     *http.Client
	revocation string // the URL that ends a refresh token, or ""
}

func (p *provider) context(ctx context.Context) context.Context {
	return oidc.ClientContext(ctx, p.client)
}

func (l *Login) discover(ctx context.Context) (p *provider, err error) {
	p = new(provider)
	p.client, err = openid.NewClient(l.CAFile)
	if err != nil {
		return nil, fmt.Errorf("--oidc-ca: %w", err)
	}

	found, err := oidc.NewProvider(p.context(ctx), l.Issuer)
	var more struct {
		Revocation string `json:"revocation_endpoint"`
	}
	if err == nil {
		err = found.Claims(&more)
	}
	if err != nil {
		return nil, fmt.Errorf("can't get the settings of the provider %s: %.300s", l.Issuer, err)
	}

	p.revocation = more.Revocation
	p.Config = &oauth2.Config{
		ClientID: l.ClientID, Endpoint: found.Endpoint(), Scopes: append([]string{oidc.ScopeOpenID}, l.Scopes...),
	}
	p.Endpoint.AuthStyle = oauth2.AuthStyleInParams // a command can keep no client secret
	return p, nil
}

// take keeps the tokens from an answer of the provider.
func (l *Login) take(t *oauth2.Token) error {
	l.RefreshToken = t.RefreshToken
	idToken, _ := t.Extra("id_token").(string)
	if idToken == "" {
		return errors.New("the provider sent no ID token: check the client's OpenID Connect settings at the provider")
	}
	l.IDToken = idToken
	return nil
}

// Begin logs the user in with the device flow (RFC 8628). It passes a page and a code to show, and waits until the user
// has entered the code there.
func (l *Login) Begin(ctx context.Context, show func(page, code string)) error {
	p, err := l.discover(ctx)
	if err != nil {
		return err
	}
	if p.Endpoint.DeviceAuthURL == "" {
		return errors.New("the provider doesn't offer the device flow: get a JWT with another tool, and use --token-file")
	}

	request, err := p.DeviceAuth(p.context(ctx))
	if err != nil {
		return fmt.Errorf("%.300s\nThe client %s must be public, and must allow the device flow and these scopes: %s",
			err, l.ClientID, strings.Join(p.Scopes, ", "))
	}

	show(cmp.Or(request.VerificationURIComplete, request.VerificationURI), request.UserCode)
	token, err := p.DeviceAccessToken(p.context(ctx), request)
	if err != nil {
		return cmp.Or(ctx.Err(), fmt.Errorf("the login wasn't confirmed: %.300s", err))
	}
	return l.take(token)
}

func (l *Login) renew(ctx context.Context) error {
	if l.RefreshToken == "" {
		return errors.New("it has ended")
	}
	p, err := l.discover(ctx)
	if err != nil {
		return err
	}

	token, err := p.TokenSource(p.context(ctx), &oauth2.Token{RefreshToken: l.RefreshToken}).Token()
	if err != nil {
		return fmt.Errorf("%.300s", err)
	}

	// An answer to a refresh may lack the ID token (OpenID Connect Core, 12.2). Nodes also accept an access token that
	// is a JWT for their audience, so one for the same user takes its place.
	if idToken, _ := token.Extra("id_token").(string); idToken == "" {
		l.RefreshToken = token.RefreshToken
		if next := (&Login{IDToken: token.AccessToken}); next.left() <= 0 || next.User().Subject != l.User().Subject {
			return errors.New("the provider's answer to a refresh has no ID token, and its access token is no JWT: " +
				"set the provider to issue one of those, or give its ID tokens a longer life")
		}
		l.IDToken = token.AccessToken
		return nil
	}
	return l.take(token)
}

// Revoke asks the provider to end the refresh token (RFC 7009), if there is one.
func (l *Login) Revoke(ctx context.Context) error {
	if l.RefreshToken == "" {
		return nil
	}

	p, err := l.discover(ctx)
	if err != nil {
		return err
	}
	if p.revocation == "" {
		return errors.New("the provider offers no revocation of tokens")
	}

	r, err := p.client.PostForm(p.revocation,
		url.Values{"client_id": {l.ClientID}, "token": {l.RefreshToken}, "token_type_hint": {"refresh_token"}})
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return fmt.Errorf("the provider answered %s", r.Status)
	}
	return nil
}

func (c Contexts) loginFile(name string) string { return filepath.Join(string(c), name+loginSuffix) }

// Login returns the login of a context, or nil if it has never had one.
func (c Contexts) Login(name string) (*Login, error) {
	content, err := os.ReadFile(c.loginFile(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}

	l := new(Login)
	if err == nil && json.Unmarshal(content, l) != nil {
		err = fmt.Errorf("%s is damaged: delete it, and run chorale login", c.loginFile(name))
	}
	return l, err
}

// SaveLogin replaces the login of a context. Only the user can read its file.
func (c Contexts) SaveLogin(ctx context.Context, name string, l *Login) error {
	return c.withLock(ctx, func() error { return c.writeLogin(name, l) })
}

func (c Contexts) writeLogin(name string, l *Login) error {
	content, err := json.Marshal(l)
	if err != nil {
		return err
	}
	return c.write(name+loginSuffix, content)
}

// forgetLogin deletes the login of a context, if it has one.
func (c Contexts) forgetLogin(name string) error {
	if err := os.Remove(c.loginFile(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (c Contexts) withLock(ctx context.Context, f func() error) error {
	lock := flock.New(filepath.Join(string(c), lockFile))
	if _, err := lock.TryLockContext(ctx, 20*time.Millisecond); err != nil {
		return err
	}
	return errors.Join(f(), lock.Unlock())
}

// LoginSource returns a source of the ID tokens of a context's login. It reads the file each time, so a command that
// runs for long continues after a new login.
func (c Contexts) LoginSource(name string) client.TokenSource {
	return func(ctx context.Context) (string, error) {
		l, err := c.Login(name)
		if err == nil && l != nil && l.left() < renewEarly {
			err = c.withLock(ctx, func() (err error) { l, err = c.renewLogin(ctx, name); return err })
		}

		if l != nil && l.left() > 0 { // also if the provider is down
			return l.IDToken, nil
		}
		return "", fmt.Errorf("can't renew the login of context %s: %w. Run chorale login", name,
			cmp.Or(err, errors.New("it has ended")))
	}
}

// renewLogin returns the login even after an error, if it can. The caller holds the lock.
func (c Contexts) renewLogin(ctx context.Context, name string) (*Login, error) {
	l, err := c.Login(name)
	if err != nil || l == nil || l.left() >= renewEarly { // another command was faster
		return l, err
	}

	// If the caller gave up now, the provider might have replaced the refresh token, and the new one would be lost.
	old := l.RefreshToken
	if err = l.renew(context.WithoutCancel(ctx)); err == nil || l.RefreshToken != old {
		err = errors.Join(err, c.writeLogin(name, l))
	}
	return l, err
}
