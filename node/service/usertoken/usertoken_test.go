package usertoken

import (
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/internal/access"
	"chorale/internal/must"
)

const (
	secret = "chorale_0123456789abcdefghijkl"
	claims = `{"sub":"alice","subscribe":["a/**"],"exp":2000000000}`
)

var (
	encode = base64.RawURLEncoding.EncodeToString
	// seed follows the documentation, not the code.
	seed = sha256.Sum256([]byte("chorale user token key v1:" + secret))

	alice = Claims{User: "alice", Subscribe: []string{"a/**"}, Expires: time.Unix(2e9, 0)}
)

func header(algorithm, more string) string {
	return fmt.Sprintf(`{"alg":%q,"kid":%q,"typ":"chorale-user+jwt"%s}`, algorithm, PublicKey(secret), more)
}

func assemble(header, claims string, sign func([]byte) []byte) string {
	text := encode([]byte(header)) + "." + encode([]byte(claims))
	return text + "." + encode(sign([]byte(text)))
}

func withEd25519(seed []byte) func([]byte) []byte {
	return func(text []byte) []byte { return ed25519.Sign(ed25519.NewKeyFromSeed(seed), text) }
}

func withHMAC(key []byte) func([]byte) []byte {
	return func(text []byte) []byte {
		mac := hmac.New(sha256.New, key)
		mac.Write(text)
		return mac.Sum(nil)
	}
}

func byIssuer(claims string) string {
	return assemble(header("EdDSA", ""), claims, withEd25519(seed[:]))
}

// refused returns tokens that must not pass. The attacker has all that the cluster stores.
func refused() map[string]string {
	public, hash := PublicKey(secret), access.HashSecret(secret)
	rawPublic, rawHash := must.Get(hex.DecodeString(public)), must.Get(hex.DecodeString(hash))
	ownKey := ed25519.NewKeyFromSeed(rawHash).Public().(ed25519.PublicKey)
	jwk := fmt.Sprintf(`,"jwk":{"kty":"OKP","crv":"Ed25519","x":%q}`, encode(ownKey))
	genuine, unsigned := withEd25519(seed[:]), func([]byte) []byte { return nil }
	usual := header("EdDSA", "")

	return map[string]string{
		"none":                    assemble(header("none", ""), claims, unsigned),
		"no signature":            assemble(usual, claims, unsigned),
		"HS256 with the key":      assemble(header("HS256", ""), claims, withHMAC(rawPublic)),
		"HS256 with the hex key":  assemble(header("HS256", ""), claims, withHMAC([]byte(public))),
		"HS256 with the hash":     assemble(header("HS256", ""), claims, withHMAC(rawHash)),
		"HS256 with the hex hash": assemble(header("HS256", ""), claims, withHMAC([]byte(hash))),
		"the hash as the seed":    assemble(usual, claims, withEd25519(rawHash)),
		"an embedded key":         assemble(header("EdDSA", jwk), claims, withEd25519(rawHash)),
		"another issuer":          must.Get(Sign("other", alice)),
		"changed claims": strings.Replace(byIssuer(claims), encode([]byte(claims)),
			encode([]byte(strings.Replace(claims, "a/**", "**", 1))), 1),

		"another algorithm": assemble(header("ES256", ""), claims, genuine),
		"two algorithms":    assemble(header("none", `,"alg":"EdDSA"`), claims, genuine),
		"another header":    assemble(header("EdDSA", `,"jku":"https://example.org"`), claims, genuine),
		"another type":      assemble(strings.Replace(usual, Type, "JWT", 1), claims, genuine),
		"four parts":        byIssuer(claims) + ".",

		"no expiry":       byIssuer(`{"sub":"alice"}`),
		"a null expiry":   byIssuer(`{"sub":"alice","exp":null}`),
		"a huge expiry":   byIssuer(`{"sub":"alice","exp":1e300}`),
		"no user":         byIssuer(`{"exp":1}`),
		"two users":       byIssuer(`{"sub":"alice","sub":"bob","exp":1}`),
		"admin":           byIssuer(`{"sub":"alice","exp":1,"admin":["**"]}`),
		"operate":         byIssuer(`{"sub":"alice","exp":1,"operate":true}`),
		"too many bytes":  byIssuer(claims + strings.Repeat(" ", MaxBytes)),
		"a single filter": byIssuer(`{"sub":"alice","exp":1,"subscribe":"a"}`),
		"publish":         byIssuer(`{"sub":"alice","exp":1,"subscribe":["a"],"publish":["a"]}`),
	}
}

func TestDocumentedFormat(t *testing.T) {
	must.Equal(t, must.Get(Sign(secret, alice)), byIssuer(claims))

	fromLibrary := byIssuer(`{"iss":"x","iat":1,"jti":"y","sub":"alice","subscribe":["a/**"],"exp":2000000000.5}`)
	must.Equal(t, must.Get(Verify(fromLibrary, PublicKey(secret))), alice)
}

func TestRefusedTokens(t *testing.T) {
	for name, jwt := range refused() {
		if got, err := Verify(jwt, PublicKey(secret)); err == nil {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}

// FuzzVerify uses its input as a token, and as claims that the issuer has signed.
func FuzzVerify(f *testing.F) {
	f.Add(claims)
	f.Add(byIssuer(claims))
	for _, jwt := range refused() {
		f.Add(jwt)
	}

	public := PublicKey(secret)
	f.Fuzz(func(t *testing.T, input string) {
		if got, err := Verify(input, public); err == nil {
			must.Equal(t, got, alice) // the issuer has signed no other valid claims
		}
		if got, err := Verify(byIssuer(input), public); err == nil && (got.User == "" || got.Expires.Unix() <= 0) {
			t.Errorf("got %+v", got)
		}
	})
}
