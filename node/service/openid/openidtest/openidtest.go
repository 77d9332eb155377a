// Package openidtest is an OpenID Connect provider for tests. It signs whatever a test asks for, replaces its key, and
// goes down. The console's browser test logs in at a complete provider instead.
package openidtest

import (
	"cmp"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/node/service/openid"

	"github.com/go-jose/go-jose/v4"
	"golang.org/x/oauth2"
)

// ClientID is the audience of the provider's JWTs.
const ClientID = "chorale"

// Claims are the claims of a JWT. They replace the defaults, and the value nil removes a claim.
type Claims = map[string]any

// Provider serves HTTPS until the test ends. It is safe for concurrent use.
type Provider struct {
	// Config is what a node needs to trust the provider.
	Config openid.Config
	// Down makes the provider answer each request with status 503.
	Down atomic.Bool
	// Edit, if set, changes each answer with tokens.
	Edit atomic.Pointer[func(answer Claims)]
	// KeyRequests counts the requests for the keys.
	KeyRequests atomic.Int64

	t      testing.TB
	key    atomic.Pointer[jose.JSONWebKey]
	grants sync.Map // of type grant, by the code or the refresh token
}

// grant is what the provider gives for a code.
type grant struct {
	challenge string // for PKCE
	claims    Claims
}

// Start starts a provider.
func Start(t testing.TB) *Provider {
	p := &Provider{t: t, Config: openid.DefaultConfig()}
	p.Rotate()
	server := httptest.NewTLSServer(http.HandlerFunc(p.serve))
	t.Cleanup(server.Close)

	p.Config.Issuer = server.URL
	p.Config.ClientID = ClientID
	p.Config.CAFile = filepath.Join(t.TempDir(), "provider.crt")
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	p.check(os.WriteFile(p.Config.CAFile, ca, 0o600))
	return p
}

func (p *Provider) check(err error) {
	if err != nil {
		p.t.Errorf("openidtest: %v", err)
	}
}

func (p *Provider) newKey(id string) *jose.JSONWebKey {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	p.check(err)
	return &jose.JSONWebKey{Key: key, KeyID: id, Use: "sig"}
}

// Rotate replaces the signing key. The provider no longer lists the old one.
func (p *Provider) Rotate() { p.key.Store(p.newKey(rand.Text())) }

// JWT returns a JWT for alice, who is in these groups. It is valid for an hour.
func (p *Provider) JWT(groups ...string) string { return p.Sign(Claims{"groups": groups}) }

// Sign returns a JWT with the provider's signature.
func (p *Provider) Sign(c Claims) string { return p.sign(jose.RS256, p.key.Load(), c) }

func (p *Provider) sign(algorithm jose.SignatureAlgorithm, key *jose.JSONWebKey, c Claims) string {
	all := Claims{
		"iss": p.Config.Issuer, "aud": ClientID, "sub": "id-of-alice", "email": "alice@example.org",
		"exp": time.Now().Add(time.Hour).Unix(),
	}
	maps.Copy(all, c)
	maps.DeleteFunc(all, func(_ string, value any) bool { return value == nil })
	payload, err := json.Marshal(all)
	p.check(err)

	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, nil)
	p.check(err)
	signed, err := signer.Sign(payload)
	p.check(err)
	raw, err := signed.CompactSerialize()
	p.check(err)
	return raw
}

// Invalid is a JWT that a node must refuse.
type Invalid struct {
	Name, JWT string
	Complaint string // a part of the node's error
}

// Invalid returns expired, forged and foreign JWTs for a member of a group. None of them names an unknown key.
func (p *Provider) Invalid(group string) []Invalid {
	with := func(name string, value any) Claims { return Claims{"groups": []string{group}, name: value} }
	valid := with("jti", "1")
	key := p.key.Load()
	public, err := x509.MarshalPKIXPublicKey(key.Public().Key)
	p.check(err)
	publicAsSecret := &jose.JSONWebKey{
		Key: pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}), KeyID: key.KeyID,
	}
	parts, other := strings.Split(p.Sign(valid), "."), strings.Split(p.JWT("another group"), ".")
	unsigned := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + parts[1] + "."

	return []Invalid{
		{"expired", p.Sign(with("exp", time.Now().Add(-time.Minute).Unix())), "expired at"},
		{"expired in 1970", p.Sign(with("exp", 0)), "expired at"},
		{"without an end", p.Sign(with("exp", nil)), "must have the claims"},
		{"not valid yet", p.Sign(with("nbf", time.Now().Add(30*time.Minute).Unix())), "valid only from"},
		{"without a subject", p.Sign(with("sub", nil)), "must have the claims"},
		{"wrong key", p.sign(jose.RS256, p.newKey(key.KeyID), valid), "current key"},
		{"changed claims", other[0] + "." + parts[1] + "." + other[2], "current key"},
		{"alg none", unsigned, "signed with RSA"},
		{"HS256 with the public key", p.sign(jose.HS256, publicAsSecret, valid), "signed with RSA"},
		{"foreign issuer", p.Sign(with("iss", "https://other.example")), "trusts only"},
		{"foreign audience", p.Sign(with("aud", []string{"mail", "wiki"})), "is meant for"},
		{"without an audience", p.Sign(with("aud", nil)), "is meant for"},
		{"logout token", p.Sign(with("events", Claims{})), "reports an event"},
	}
}

// Approve acts as a user who logs in at a page of the provider. It returns the parameters for the redirect URI.
func (p *Provider) Approve(page string, c Claims) (state, code string) {
	u, err := url.Parse(page)
	p.check(err)
	claims := Claims{"nonce": u.Query().Get("nonce")}
	maps.Copy(claims, c)
	code = rand.Text()
	p.grants.Store(code, grant{u.Query().Get("code_challenge"), claims})
	return u.Query().Get("state"), code
}

func (p *Provider) serve(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	var answer any
	switch issuer := "https://" + r.Host; {
	case p.Down.Load():
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.URL.Path == "/.well-known/openid-configuration":
		answer = Claims{
			"issuer": issuer, "jwks_uri": issuer + "/keys", "authorization_endpoint": issuer + "/login",
			"token_endpoint": issuer + "/token",
		}
	case r.URL.Path == "/keys":
		p.KeyRequests.Add(1)
		answer = Claims{"keys": []any{Claims{"kty": "from the future"}, p.key.Load().Public()}}
	case r.URL.Path == "/token":
		answer = p.redeem(w, r)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
	_ = json.NewEncoder(w).Encode(answer) // the client may have left
}

// redeem answers a request for tokens. Each code and each refresh token works once.
func (p *Provider) redeem(w http.ResponseWriter, r *http.Request) Claims {
	found, _ := p.grants.LoadAndDelete(cmp.Or(r.FormValue("code"), r.FormValue("refresh_token")))
	g, ok := found.(grant)
	hasCode := r.FormValue("code") != ""
	if !ok || (hasCode && g.challenge != oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier"))) {
		w.WriteHeader(http.StatusBadRequest)
		return Claims{"error": "invalid_grant"}
	}

	idToken := p.Sign(g.claims)
	refresh := rand.Text()
	delete(g.claims, "exp") // later tokens are valid for an hour
	p.grants.Store(refresh, g)
	answer := Claims{"access_token": "opaque", "token_type": "Bearer", "id_token": idToken, "refresh_token": refresh}
	if edit := p.Edit.Load(); edit != nil {
		(*edit)(answer)
	}
	return answer
}
