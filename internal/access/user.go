package access

import (
	"fmt"
	"slices"
	"strings"

	"chorale/internal/topic"
)

// A user token lets an end user read some of the topics of an ordinary token, its issuer. The policy has nothing about
// users: a node builds the user's Token for each call, from a JWT that the issuer has signed. That Token has the ID of
// the issuer, so it has the issuer's tenant and quotas. But it lacks the issuer's Hash, so no policy accepts its
// Credential: it can't publish, change the replicated state, or make a call at another node.

// maxUserFilters limits the filters of a user token. A node compares them with the issuer's for each call.
const maxUserFilters = 500

// user is what only a user token has.
type user struct {
	name   string
	issuer *Token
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

// ForUser returns a user token that reads these filters. The error is ErrDenied unless t has a secret and may subscribe
// to all of them. It is ErrInvalid if the name or a filter is malformed.
func (t *Token) ForUser(name string, filters []string) (*Token, error) {
	// Backends put names into filters. With users/NAME/**, the users "*" and "bob/inbox" would both read Bob's inbox.
	widensFilters := strings.ContainsAny(name, "*/")
	switch {
	case t.Hash == "":
		return nil, fmt.Errorf("%w: only a token with a secret can issue user tokens", ErrDenied)
	case !validClaim(name) || widensFilters:
		return nil, fmt.Errorf("%w: user %.70q: want 1 to %d bytes of UTF-8, without *, / and control characters",
			ErrInvalid, name, maxClaimBytes)
	case len(filters) == 0 || len(filters) > maxUserFilters:
		return nil, fmt.Errorf("%w: a user token with %d filters: want 1 to %d to subscribe to",
			ErrInvalid, len(filters), maxUserFilters)
	}

	if err := topic.CheckFilters(filters...); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if i := slices.IndexFunc(filters, topic.Reserved); i >= 0 {
		return nil, denyReserved(filters[i])
	}
	if err := t.CheckSubscribe(filters...); err != nil {
		return nil, err
	}

	return &Token{
		ID:      t.ID,
		Parent:  t.Parent,
		Name:    t.Name,
		Expires: t.Expires,
		Rights:  Rights{Subscribe: filters},
		user:    &user{name: name, issuer: t},
	}, nil
}

func denyReserved(filter string) error {
	return fmt.Errorf("%w: %.200q is reserved, so a user token has no right to it", ErrDenied, filter)
}
