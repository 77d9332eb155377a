// Package usertoken signs and verifies the JWTs that a backend gives to its end users.
//
// The private key is derived from the secret of the backend's token, the issuer. The cluster stores only the public
// key. So a backup can't sign a user token, and a new secret ends all that the old one has signed.
//
// Backends may sign these JWTs themselves. So the format must not change, and a valid signature says only that the
// issuer has made the claims. docs/how-to/end-users.md describes the format.
//
// All functions are safe for concurrent use. Their errors are meant for the caller who has sent the JWT.
package usertoken

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/json" // unlike encoding/json, it refuses repeated keys, and doesn't ignore case
)

const (
	// Type is the header "typ", which tells a user token from the JWT of an identity provider.
	Type = "chorale-user+jwt"
	// MaxBytes limits the size of a user token. It must fit into the metadata of a gRPC call.
	MaxBytes = 14 << 10

	// maxHeaderBytes limits the encoded header, which a node parses before it throttles the caller.
	maxHeaderBytes = 512
	// maxSeconds is the end of the year 9999. Much later times overflow.
	maxSeconds = 253402300799
	// keyContext makes the seed of the key differ from the hash of the secret, which the cluster stores.
	keyContext = "chorale user token key v1:"
)

// Claims is what an issuer says about a user.
type Claims struct {
	User      string
	Subscribe []string // filters
	// NotBefore is zero if the token is valid at once. A JWT has both times in whole seconds, rounded down.
	NotBefore, Expires time.Time
}

// payload is the encoded form of Claims.
type payload struct {
	User      string   `json:"sub"`
	Subscribe []string `json:"subscribe,omitempty"`
	NotBefore seconds  `json:"nbf,omitempty"`
	Expires   seconds  `json:"exp"`
}

// knownClaims has those of payload, and those that libraries add and that restrict nothing. Other claims are refused,
// because their issuer expects an effect that they wouldn't have.
var knownClaims = []string{"sub", "subscribe", "nbf", "exp", "iat", "iss", "jti"}

// seconds is a time since 1970 UTC.
type seconds int64

// UnmarshalJSON accepts fractions, as RFC 7519 requires.
func (s *seconds) UnmarshalJSON(b []byte) error {
	var value float64
	if json.Unmarshal(b, &value) != nil || value < 0 || value > maxSeconds {
		return errors.New("not a time")
	}
	*s = seconds(value)
	return nil
}

func privateKey(secret string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(keyContext + secret))
	return ed25519.NewKeyFromSeed(seed[:])
}

func publicHalf(key ed25519.PrivateKey) string {
	return hex.EncodeToString(key.Public().(ed25519.PublicKey))
}

// PublicKey returns the key that verifies the user tokens of a secret, in hex. It is also their header "kid".
func PublicKey(secret string) string { return publicHalf(privateKey(secret)) }

// Sign returns a user token. It checks only that the result has at most MaxBytes.
func Sign(secret string, c Claims) (string, error) {
	key := privateKey(secret)
	options := new(jose.SignerOptions).WithType(Type).WithHeader("kid", publicHalf(key))
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.EdDSA, Key: key}, options)
	if err != nil {
		return "", err
	}

	encoded, err := json.Marshal(payload{
		User:      c.User,
		Subscribe: c.Subscribe,
		NotBefore: seconds(max(c.NotBefore.Unix(), 0)),
		Expires:   seconds(c.Expires.Unix()),
	})
	if err != nil {
		return "", err
	}

	signed, err := signer.Sign(encoded)
	if err != nil {
		return "", err
	}
	jwt, err := signed.CompactSerialize()
	if err != nil {
		return "", err
	}
	return jwt, checkSize(jwt)
}

func checkSize(jwt string) error {
	if len(jwt) > MaxBytes {
		return fmt.Errorf("the user token has %d bytes, but the limit is %d: use fewer or wider filters", len(jwt), MaxBytes)
	}
	return nil
}

// headerOf returns the header of a JWT, or nil.
func headerOf(jwt string) (header map[string]any) {
	encoded, _, found := strings.Cut(jwt, ".")
	if !found || len(encoded) > maxHeaderBytes {
		return nil
	}

	text, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || json.Unmarshal(text, &header) != nil {
		return nil
	}
	return header
}

// KeyID reports whether a bearer token claims to be a user token, and returns the public key that it names. It is
// cheap, and verifies nothing. Use the key only to look up the issuer.
func KeyID(bearer string) (key string, isUserToken bool) {
	header := headerOf(bearer)
	key, _ = header["kid"].(string)
	return key, header["typ"] == Type
}

// Verify checks the form of a user token, and its signature with the issuer's PublicKey. The caller must check the
// times, the user and the filters, because it knows the cluster's clock and the issuer's rights.
func Verify(jwt, publicKey string) (Claims, error) {
	if err := checkSize(jwt); err != nil {
		return Claims{}, err
	}

	// Other headers, such as "jwk", "crit" and "b64", would let the sender choose how the token is verified.
	h := headerOf(jwt)
	if len(h) != 3 || h["alg"] != string(jose.EdDSA) || h["typ"] != Type || h["kid"] != publicKey {
		return Claims{}, errors.New(`a user token must be signed with EdDSA, and have only the headers alg, typ and kid`)
	}

	key, err := hex.DecodeString(publicKey)
	if err != nil || len(key) != ed25519.PublicKeySize {
		return Claims{}, errors.New("the issuer of the user token has no valid key: rotate the issuer")
	}
	signed, err := jose.ParseSignedCompact(jwt, []jose.SignatureAlgorithm{jose.EdDSA})
	if err != nil {
		return Claims{}, errors.New("the user token is malformed: get a new one")
	}
	encoded, err := signed.Verify(ed25519.PublicKey(key))
	if err != nil {
		return Claims{}, errors.New("the user token has a wrong signature: get a new one")
	}
	return parseClaims(encoded)
}

func parseClaims(encoded []byte) (Claims, error) {
	var all map[string]any
	var p payload
	if json.Unmarshal(encoded, &all) != nil || json.Unmarshal(encoded, &p) != nil || p.User == "" || p.Expires == 0 {
		return Claims{}, errors.New("the claims of the user token are malformed: " +
			"want a string in sub, seconds since 1970 in exp, and a list of filters in subscribe")
	}
	if _, found := all["publish"]; found {
		return Claims{}, errors.New("the user token has the claim publish, but end users can only read: " +
			"sign it without that claim, and publish through your backend")
	}
	for name := range all {
		if !slices.Contains(knownClaims, name) {
			return Claims{}, fmt.Errorf("the user token has the unknown claim %.40q: use only %s",
				name, strings.Join(knownClaims, ", "))
		}
	}

	c := Claims{User: p.User, Subscribe: p.Subscribe, Expires: time.Unix(int64(p.Expires), 0)}
	if p.NotBefore != 0 {
		c.NotBefore = time.Unix(int64(p.NotBefore), 0)
	}
	return c, nil
}
