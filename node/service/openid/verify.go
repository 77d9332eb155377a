package openid

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	josejson "github.com/go-jose/go-jose/v4/json" // unlike encoding/json, it doesn't take "SUB" for "sub"
	"github.com/go-jose/go-jose/v4/jwt"
)

const (
	// MaxJWTBytes limits the size of a JWT. It must fit into the metadata of a gRPC call.
	MaxJWTBytes = 14 << 10
	// maxNameBytes limits Claims.Name.
	maxNameBytes = 128
)

// algorithms lists the signatures that a node accepts. All use public keys. With HS256, anybody who knows the public
// key could sign.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
}

// Claims is what the provider says about a caller. It must not be changed.
type Claims struct {
	// Subject identifies the caller at the provider.
	Subject string
	// Name is the caller's email address or user name, or else Subject. It is only for people to read: some providers
	// let users choose it.
	Name   string
	Groups []string
	// NotBefore is zero if the JWT is valid at once.
	NotBefore, Expires time.Time

	audiences []string
	nonce     string
}

// IsJWT reports whether a secret has the form of a JWT. The secrets of a cluster's own tokens have no dots.
func IsJWT(secret string) bool { return strings.Count(secret, ".") == 2 }

// Verify checks the algorithm, signature, issuer and audience of a JWT. The caller must check NotBefore and Expires,
// because it knows the cluster's time.
//
// Verify calls pay before it does costly work, and returns the error of pay. If the JWT names an unknown key, Verify
// waits for the next fetch of the provider's keys. Anybody can send a JWT, so the service uses pay to throttle callers.
func (p *Provider) Verify(ctx context.Context, raw string, pay func() error) (*Claims, error) {
	c, err := p.verify(ctx, raw, pay)
	switch {
	case err == nil:
		p.Counts.Accepted.Add(1)
	case errors.Is(err, ErrRefused):
		p.Counts.Refused.Add(1)
	default:
		p.Counts.Unanswered.Add(1)
	}
	return c, err
}

func (p *Provider) verify(ctx context.Context, raw string, pay func() error) (*Claims, error) {
	if len(raw) > MaxJWTBytes {
		return nil, refuse("the JWT has %d bytes, but the limit is %d: let the provider list fewer groups",
			len(raw), MaxJWTBytes)
	}

	// k has the keys from the last fetch, and caches the JWTs that they have signed. Withdrawing a key empties the cache.
	hash := sha256.Sum256([]byte(raw))
	k := p.known.Load()
	if k != nil {
		if c, ok := k.verified.Get(hash); ok {
			return c, nil
		}
	}

	if err := pay(); err != nil {
		return nil, err
	}
	signed, err := jose.ParseSignedCompact(raw, algorithms)
	if err != nil {
		return nil, refuse("the JWT is malformed, or isn't signed with RSA, ECDSA or EdDSA")
	}

	// Check the claims first. A foreign JWT then causes no fetch, and gets a clear answer while the provider is down.
	c, err := p.parseClaims(signed.UnsafePayloadWithoutVerification())
	if err != nil {
		return nil, err
	}

	// If the known keys don't fit, the provider may have a new one. But a fetch can't help if the JWT names a known key.
	id := signed.Signatures[0].Header.KeyID
	if k == nil || !p.signedBy(ctx, raw, k.keysWithID(id)) {
		if k != nil && id != "" && k.keysWithID(id) != nil {
			return nil, errSignature
		}
		if k, err = p.awaitFetch(ctx); err != nil {
			return nil, err
		}
		if !p.signedBy(ctx, raw, k.keysWithID(id)) {
			return nil, errSignature
		}
	}

	k.verified.Add(hash, c)
	return c, nil
}

var errSignature = refuse("the JWT isn't signed with a current key of the provider: get a new one")

// signedBy reports whether a JWT is from the issuer, and has the signature of one of the keys.
func (p *Provider) signedBy(ctx context.Context, raw string, keys []jose.JSONWebKey) bool {
	set := new(oidc.StaticKeySet)
	for _, key := range keys {
		set.PublicKeys = append(set.PublicKeys, key.Key)
	}

	// The library knows only one audience, and not the cluster's time.
	config := &oidc.Config{SkipClientIDCheck: true, SkipExpiryCheck: true}
	for _, a := range algorithms {
		config.SupportedSigningAlgs = append(config.SupportedSigningAlgs, string(a))
	}
	_, err := oidc.NewVerifier(p.config.Issuer, set, config).Verify(ctx, raw)
	return err == nil
}

// parseClaims decodes the payload of a JWT, and checks that it is meant for this cluster. Its errors don't reveal the
// configuration, except what a login shows anyway.
func (p *Provider) parseClaims(payload []byte) (*Claims, error) {
	var standard jwt.Claims
	var all map[string]any
	if json.Unmarshal(payload, &all) != nil || josejson.Unmarshal(payload, &standard) != nil {
		return nil, refuse("the claims of the JWT are malformed")
	}

	ours := func(audience string) bool {
		return audience != "" && (audience == p.config.ClientID || slices.Contains(p.config.Audiences, audience))
	}
	switch {
	case standard.Issuer != p.config.Issuer:
		return nil, refuse("the JWT is from the issuer %.100q, but this cluster trusts only %s",
			standard.Issuer, p.config.Issuer)
	case !slices.ContainsFunc(standard.Audience, ours):
		return nil, refuse("the JWT is meant for %.100q: ask the provider for one with the audience %s, "+
			"or add yours to --oidc-audiences", strings.Join(standard.Audience, " "), p.config.ClientID)
	case standard.Expiry == nil || standard.Subject == "":
		return nil, refuse(`the JWT must have the claims "exp" and "sub"`)
	case all["events"] != nil: // see OpenID Connect Back-Channel Logout
		return nil, refuse("the JWT reports an event, such as a logout: use an access token or an ID token")
	}

	if verified, ok := all["email_verified"]; ok && verified != true && verified != "true" {
		delete(all, "email")
	}
	c := &Claims{
		Subject: standard.Subject, Name: readableName(all), Groups: texts(claim(all, p.config.GroupsClaim)),
		NotBefore: standard.NotBefore.Time(), Expires: standard.Expiry.Time(), audiences: standard.Audience,
	}
	c.nonce, _ = all["nonce"].(string)
	return c, nil
}

// readableName returns the value of Claims.Name.
func readableName(all map[string]any) string {
	unprintable := func(r rune) bool { return !unicode.IsPrint(r) }
	for _, key := range []string{"email", "preferred_username"} {
		name, _ := all[key].(string)
		if name != "" && len(name) <= maxNameBytes && !strings.ContainsFunc(name, unprintable) {
			return name
		}
	}
	subject, _ := all["sub"].(string)
	return subject
}

// claim returns the claim with a name, or nil. If there is none, the part before the first dot names an object.
func claim(all map[string]any, name string) any {
	if value, ok := all[name]; ok {
		return value
	}
	outer, rest, nested := strings.Cut(name, ".")
	if inner, ok := all[outer].(map[string]any); ok && nested {
		return claim(inner, rest)
	}
	return nil
}

// texts returns the strings in a claim that is a string or a list.
func texts(value any) (out []string) {
	list, ok := value.([]any)
	if !ok {
		list = []any{value}
	}
	for _, element := range list {
		if text, ok := element.(string); ok {
			out = append(out, text)
		}
	}
	return out
}
