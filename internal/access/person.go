package access

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// A person is a user or a program for which an OpenID Connect provider vouches. The provider names the person's subject
// and groups. A token with a Group gives its rights to the members of that group. No caller has such a token itself.
// Each person gets a token that joins those of all the person's groups.

const (
	// maxClaimBytes limits a subject and the name of a group. OpenID Connect has the same limit for subjects.
	maxClaimBytes = 255
	// maxJoined limits how many tokens one person can have. Their IDs travel with each forwarded batch.
	maxJoined = 64
)

// person is what only the token of a person has.
type person struct {
	subject  string
	tokens   []*Token // of the groups; an operator's comes first, and then the oldest
	ids      []ID     // of those tokens
	identity string
}

// validClaim reports whether a subject or a group can appear in logs and tables as it is.
func validClaim(s string) bool {
	return s != "" && len(s) <= maxClaimBytes && utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

func (t *Token) checkGroup() error {
	switch {
	case t.Group == "":
	case !validClaim(t.Group):
		return fmt.Errorf("%w: group %.70q: want at most %d bytes of UTF-8, without control characters",
			ErrInvalid, t.Group, maxClaimBytes)
	case t.Hash != "" || t.isFleet():
		return fmt.Errorf("%w: token %s is for an OpenID Connect group, so it can't have a secret, "+
			"or a name that ends with a star",
			ErrInvalid, t.Name)
	}
	return nil
}

// ForCertificate reports whether callers get the token by showing a client certificate.
func (t *Token) ForCertificate() bool { return t.Hash == "" && t.Group == "" && t != Root }

// Subject returns the provider's ID of the caller if the token is a person's, and otherwise "". It has at most 255
// bytes of UTF-8, and no control characters.
func (t *Token) Subject() string {
	if t.person == nil {
		return ""
	}
	return t.person.subject
}

// UnderlyingTokens returns the tokens of a person's groups. For any other token, it returns that token. Don't change
// the result.
func (t *Token) UnderlyingTokens() []*Token {
	if t.person == nil {
		return []*Token{t}
	}
	return t.person.tokens
}

// ByGroups returns the token of a person. It has the rights of all tokens of the groups, except those that have expired
// at the time now, in ns since 1970 UTC. If there are none, ByGroups returns nil and no error.
//
// The token has the ID, and so the tenant, of the oldest of these tokens. But an operator's token comes before all
// others. Quotas are those of the token that grants the right in use, which TokenWithRight returns.
func (p *Policy) ByGroups(subject string, groups []string, now int64) (*Token, error) {
	if !validClaim(subject) {
		return nil, fmt.Errorf("%w: the subject must have 1 to %d bytes, and no control characters",
			ErrInvalid, maxClaimBytes)
	}

	var tokens []*Token
	for _, group := range slices.Compact(slices.Sorted(slices.Values(groups))) {
		for _, t := range p.byGroup[group] {
			if !t.Expired(now) {
				tokens = append(tokens, t)
			}
		}
	}

	if len(tokens) == 0 {
		return nil, nil
	}
	if len(tokens) > maxJoined {
		return nil, fmt.Errorf("%w: your groups have %d tokens, but one caller can use at most %d: "+
			"ask an operator for fewer tokens with wider filters", ErrDenied, len(tokens), maxJoined)
	}

	slices.SortFunc(tokens, func(a, b *Token) int { return cmp.Compare(a.ID, b.ID) })
	if i := slices.IndexFunc(tokens, (*Token).Operator); i > 0 {
		tokens[0], tokens[i] = tokens[i], tokens[0]
	}
	return join(subject, tokens)
}

// join returns the token of a person who has these tokens.
func join(subject string, tokens []*Token) (*Token, error) {
	own := *tokens[0]
	own.Rights = Rights{}

	var names []string
	var ids []ID
	for _, t := range tokens {
		own.Rights.add(t.Rights)
		expiresSooner := t.Expires != 0 && t.Expires < own.Expires
		if own.Expires == 0 || expiresSooner {
			own.Expires = t.Expires
		}
		names = append(names, t.Name)
		ids = append(ids, t.ID)
	}

	own.Name = strings.Join(names, "+")
	own.person = &person{
		subject:  subject,
		tokens:   tokens,
		ids:      ids,
		identity: "oidc." + HashSecret(subject)[:32],
	}

	if err := own.compile(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return &own, nil
}

// add gives r the rights of other, too.
func (r *Rights) add(other Rights) {
	r.Publish = union(r.Publish, other.Publish)
	r.Subscribe = union(r.Subscribe, other.Subscribe)
	r.Admin = union(r.Admin, other.Admin)
	r.Operate = r.Operate || other.Operate
}

func union(a, b []string) []string {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}

// groupTokensOf returns the tokens of a person's credential, or nil if any of them was revoked.
func (p *Policy) groupTokensOf(c Credential) (tokens []*Token) {
	ids := c.GroupTokens
	wellFormed := validClaim(c.Subject) && len(ids) > 0 && len(ids) <= maxJoined && ids[0] == c.ID
	if !wellFormed {
		return nil
	}

	for _, id := range ids {
		t := p.byID[id]
		if t == nil || t.Group == "" {
			return nil
		}
		tokens = append(tokens, t)
	}
	return tokens
}

// applyAsPerson makes a change with the first of a person's tokens that allows it alone. So a new token has a parent
// that administers all its filters, and a right from one group gives no power over the tokens of another.
func (p *Policy) applyAsPerson(index uint64, by *Token, c Change) (*Policy, error) {
	var refusal error
	for _, t := range by.UnderlyingTokens() {
		if len(t.Admin) == 0 {
			continue
		}

		next, err := p.applyAs(index, t, c)
		if err == nil {
			return next, nil
		}

		// The tokens of other groups fail with ErrNotFound or ErrDenied, so prefer the errors that say more.
		if refusal == nil || errors.Is(refusal, ErrNotFound) || errors.Is(err, ErrInvalid) {
			refusal = err
		}
	}
	return nil, refusal
}

// TokenWithRight returns the first of t.UnderlyingTokens that has a right, or else t. The quotas and limits of that
// token apply when the caller uses the right. So a person's other groups neither lift nor tighten them.
func (t *Token) TokenWithRight(hasRight func(*Token) bool) *Token {
	if t.person != nil {
		if i := slices.IndexFunc(t.person.tokens, hasRight); i >= 0 {
			return t.person.tokens[i]
		}
	}
	return t
}

// TokenToPublish returns the TokenWithRight for publishing to a topic.
func (t *Token) TokenToPublish(name string) *Token {
	return t.TokenWithRight(func(own *Token) bool { return own.publish != nil && own.publish.Match(name) })
}

// TokenToSubscribe returns the TokenWithRight for reading what a filter matches.
func (t *Token) TokenToSubscribe(filter string) *Token {
	return t.TokenWithRight(func(own *Token) bool { return own.maySubscribe(filter) })
}

// TokenToAdminister returns the TokenWithRight for administering what a filter matches.
func (t *Token) TokenToAdminister(filter string) *Token {
	return t.TokenWithRight(func(own *Token) bool { return own.Authority(filter) != "" })
}
