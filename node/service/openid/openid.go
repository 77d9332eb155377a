// Package openid talks to an OpenID Connect provider. It verifies the provider's JWTs, and logs users in with the
// authorization code flow. It only says who a caller is: package access decides what the caller may do.
package openid

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/time/rate"

	"chorale/internal/textfile"
)

// Errors of this package wrap one of these, unless a context has ended.
var (
	// ErrRefused means that a JWT or a login is invalid. Trying again doesn't help.
	ErrRefused = errors.New("refused")
	// ErrUnavailable means that the node can't tell right now, usually because the provider doesn't answer.
	ErrUnavailable = errors.New("the OpenID Connect provider is unavailable")
)

const (
	// requestTimeout limits a request to the provider. Clients wait 10 s for a node.
	requestTimeout = 5 * time.Second
	// maxResponseBytes limits a response of the provider.
	maxResponseBytes = 1 << 20
)

// Config names a provider, and says which of its JWTs are meant for this cluster.
type Config struct {
	// Issuer is the provider's URL, exactly as in the claim "iss". "" turns OpenID Connect off.
	Issuer string
	// ClientID identifies the cluster at the provider. A JWT must have it or one of Audiences in its claim "aud".
	ClientID  string
	Audiences []string
	// ClientSecretFile has the secret for logins. It is "" for a public client. Each login reads the file again.
	ClientSecretFile string
	// GroupsClaim names the claim with the caller's groups. Dots lead into nested objects.
	GroupsClaim string
	// Scopes lists what a login asks for, in addition to "openid".
	Scopes []string
	// CAFile has the CAs of the provider's certificate, as PEM. "" means those of the operating system.
	CAFile string
}

// DefaultConfig returns a Config that only lacks Issuer and ClientID.
func DefaultConfig() Config {
	return Config{GroupsClaim: "groups", Scopes: []string{"profile", "email"}}
}

// SettingError reports a field of Config that can't be used.
type SettingError struct {
	Flag, Value, Problem string
}

func (e *SettingError) Error() string { return fmt.Sprintf("%s = %q: %s", e.Flag, e.Value, e.Problem) }

// Check returns a *SettingError if the configuration is incomplete. It reads no files; New does.
func (c Config) Check() error {
	if c.Issuer == "" {
		if c.ClientID != "" || len(c.Audiences) > 0 || c.ClientSecretFile != "" || c.CAFile != "" {
			return &SettingError{"oidc-issuer", "", "the other OpenID Connect settings need the URL of the provider"}
		}
		return nil
	}

	if err := CheckURL(c.Issuer); err != nil {
		return &SettingError{"oidc-issuer", c.Issuer, err.Error()}
	}
	switch {
	case strings.ContainsAny(c.Issuer, "?#") || strings.Contains(c.Issuer, "/.well-known/"):
		return &SettingError{"oidc-issuer", c.Issuer, `want the URL that the provider's JWTs have in the claim "iss"`}
	case c.ClientID == "":
		return &SettingError{"oidc-client-id", "", "register the cluster at the provider, and set the ID that it gets"}
	case c.GroupsClaim == "":
		return &SettingError{"oidc-groups-claim", "", "want the name of a claim, such as groups"}
	}
	return nil
}

func (c Config) clientSecret() (string, error) {
	if c.ClientSecretFile == "" {
		return "", nil
	}

	content, err := textfile.Read(c.ClientSecretFile, textfile.TokenBytes)
	secret := strings.TrimSpace(content)
	if err == nil && secret == "" {
		err = errors.New("the file is empty")
	}
	return secret, err
}

// CheckURL returns an error unless an address uses HTTPS, or HTTP on this machine.
func CheckURL(address string) error {
	u, err := url.Parse(address)
	if err == nil && u.Host != "" && u.User == nil {
		local := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
		if u.Scheme == "https" || (u.Scheme == "http" && local) {
			return nil
		}
	}
	return errors.New("want a URL that begins with https://, or with http:// for localhost")
}

// NewClient returns an HTTP client for a provider; see Config.CAFile. It refuses URLs that fail CheckURL, also after a
// redirect. It uses the proxy in HTTPS_PROXY.
func NewClient(caFile string) (*http.Client, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if caFile != "" {
		content, err := textfile.Read(caFile, textfile.SettingsBytes)
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(content)) {
			return nil, errors.New("the file has no certificate in PEM format")
		}
	}
	return &http.Client{Transport: careful{transport}, Timeout: requestTimeout}, nil
}

// careful is a transport that sends nothing over a network in plain text, and limits the size of responses.
type careful struct{ *http.Transport }

func (c careful) RoundTrip(q *http.Request) (*http.Response, error) {
	if err := CheckURL(q.URL.String()); err != nil {
		return nil, err
	}
	r, err := c.Transport.RoundTrip(q)
	if err == nil {
		r.Body = http.MaxBytesReader(nil, r.Body, maxResponseBytes)
	}
	return r, err
}

// Provider is a node's view of the provider. It is safe for concurrent use.
type Provider struct {
	config Config
	client *http.Client
	log    hclog.Logger

	logins   *rate.Limiter
	networks *lru.Cache[netip.Prefix, *rate.Limiter] // see allowLogin

	known atomic.Pointer[knowledge] // nil until a fetch has succeeded
	wake  chan struct{}             // asks Run for a fetch
	pause time.Duration             // between two fetches, at least

	mu   sync.Mutex // guards next
	next *fetch     // hasn't begun yet

	// Counts has the numbers for the node's metrics.
	Counts struct {
		Fetches, FailedFetches        atomic.Uint64 // of the keys
		Accepted, Refused, Unanswered atomic.Uint64 // checks of JWTs
		LastFetch                     atomic.Int64  // when one has last succeeded, in seconds since 1970 UTC
	}
}

// New returns the provider of a configuration that has an Issuer. It sends no request. Call Run before other methods.
func New(c Config, log hclog.Logger) (*Provider, error) {
	if err := c.Check(); err != nil {
		return nil, err
	}
	if _, err := c.clientSecret(); err != nil {
		return nil, &SettingError{"oidc-secret-file", c.ClientSecretFile, err.Error()}
	}

	client, err := NewClient(c.CAFile)
	if err != nil {
		return nil, &SettingError{"oidc-ca", c.CAFile, err.Error()}
	}
	networks, err := lru.New[netip.Prefix, *rate.Limiter](maxNetworks)
	if err != nil {
		return nil, err
	}

	return &Provider{
		config: c, client: client, log: log, logins: rate.NewLimiter(loginRate, loginBurst), networks: networks,
		wake: make(chan struct{}, 1), pause: fetchPause, next: newFetch(),
	}, nil
}

// Issuer returns Config.Issuer.
func (p *Provider) Issuer() string { return p.config.Issuer }

// refusal is an ErrRefused whose text is complete.
type refusal string

func (r refusal) Error() string { return string(r) }
func (r refusal) Unwrap() error { return ErrRefused }

func refuse(format string, args ...any) error { return refusal(fmt.Sprintf(format, args...)) }

// knowledge returns what the last successful fetch has found. If there was none, it waits for the next fetch.
func (p *Provider) knowledge(ctx context.Context) (*knowledge, error) {
	if k := p.known.Load(); k != nil {
		return k, nil
	}
	return p.awaitFetch(ctx)
}
