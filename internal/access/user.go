package access

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// A user token gives an end user some of the rights of an ordinary token, its issuer. The policy has nothing about
// users: a node builds the user's Token for each call, from a JWT that the issuer has signed. That Token has the ID of
// the issuer, so it has the issuer's tenant and quotas, and ends with the issuer.

// maxUserFilters limits the filters of a user token. A node compares them with the issuer's for each call.
const maxUserFilters = 500

// userSeparator stands between the issuer's hash and the escaped user in Credential.Hash. No other credential has it.
const userSeparator = "/"

// user is what only a user token has.
type user struct {
	name       string
	issuer     *Token
	credential string // the value of Credential.Hash
}

// ByPublicKey returns the token with this PublicKey, or nil.
func (p *Policy) ByPublicKey(key string) *Token { return p.byPublicKey[key] }

// User returns the name of the end user if t is a user token, and otherwise "". It has at most 255 bytes of UTF-8, and
// no control characters.
func (t *Token) User() string {
	if t.user == nil {
		return ""
	}
	return t.user.name
}

// Issuer returns the issuer of a user token. For any other token, it returns that token.
func (t *Token) Issuer() *Token {
	if t.user == nil {
		return t
	}
	return t.user.issuer
}

// ForUser returns a user token that t issues. The error is ErrDenied unless t has a secret and all these rights.
func (t *Token) ForUser(name string, publish, subscribe []string) (*Token, error) {
	all := slices.Concat(publish, subscribe)
	switch {
	case t.Hash == "" || t.user != nil:
		return nil, fmt.Errorf("%w: only a token with a secret can issue user tokens", ErrDenied)
	case !validClaim(name):
		return nil, fmt.Errorf("%w: user %.70q: want 1 to %d bytes of UTF-8, without control characters",
			ErrInvalid, name, maxClaimBytes)
	case len(all) == 0 || len(all) > maxUserFilters:
		return nil, fmt.Errorf("%w: a user token with %d filters: want 1 to %d to publish or subscribe to",
			ErrInvalid, len(all), maxUserFilters)
	}

	if err := topic.CheckFilters(all...); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if i := slices.IndexFunc(all, topic.Reserved); i >= 0 {
		return nil, denyReserved(all[i])
	}

	if err := t.CheckSubscribe(subscribe...); err != nil {
		return nil, err
	}
	for _, filter := range publish {
		if !covers(t.Publish, filter) && t.Authority(filter) == "" {
			return nil, t.deny("publish to", filter, t.Publish)
		}
	}

	own := t.userWithoutRights(name)
	own.Rights = Rights{Publish: publish, Subscribe: subscribe}
	if err := own.compile(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return own, nil
}

// userWithoutRights returns a token that only identifies one of t's users.
func (t *Token) userWithoutRights(name string) *Token {
	return &Token{
		ID:      t.ID,
		Parent:  t.Parent,
		Name:    t.Name,
		Hash:    t.Hash,
		Expires: t.Expires,
		user:    &user{name: name, issuer: t, credential: t.Hash + userSeparator + url.QueryEscape(name)},
	}
}

// splitUser returns the issuer's hash and the user. If c isn't a valid credential of a user, it returns c.Hash and "".
func (c Credential) splitUser() (hash, name string) {
	hash, escaped, _ := strings.Cut(c.Hash, userSeparator)
	name, err := url.QueryUnescape(escaped)
	if err != nil || hash == "" || !validClaim(name) {
		return c.Hash, ""
	}
	return hash, name
}

// userMark stands between the issuer's Identity and the hash of the user's name. A fleet's identities have a dot there.
const userMark = "+"

// issuerOf returns the issuer's Identity for that of a user. It returns all others as they are.
func issuerOf(identity string) string {
	issuer, _, _ := strings.Cut(identity, userMark)
	if strings.Contains(issuer, ".") { // the mark is in the name of a certificate
		return identity
	}
	return issuer
}

func denyReserved(filter string) error {
	return fmt.Errorf("%w: %.200q is reserved, so a user token has no right to it", ErrDenied, filter)
}
