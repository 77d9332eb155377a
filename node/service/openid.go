package service

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"chorale/internal/access"
	"chorale/node/admission/budget"
	"chorale/node/service/openid"
	"chorale/node/service/usertoken"
)

// This file authenticates a person by a JWT from an OpenID Connect provider. Package openid checks the signature. The
// person gets the rights of the tokens that were created for the JWT's groups. Those are groups of users at the
// provider, not consumer groups.

const (
	// verifyCost is about the processor time for checking a signature, and jwtByteCost that for parsing a byte of the
	// worst JWT. Only unauthenticated callers pay them.
	verifyCost, jwtByteCost = 200 * time.Microsecond, 150 * time.Nanosecond
	// clockSkew is how far the provider's clock may be ahead of the cluster's. There is no such grace after an expiry.
	clockSkew = time.Minute
)

// person is a caller for whom the provider vouches. The audit log has it in this form.
type person struct {
	Issuer  string `json:"issuer"`
	Subject string `json:"subject"`
	Name    string `json:"name"` // see openid.Claims
}

func (p *person) who() string { return "user " + p.Name }

// refusedPerson is the error for a genuine JWT, so the audit log can name its caller.
type refusedPerson struct {
	error
	*person
}

func (e refusedPerson) Unwrap() error { return e.error }

// recognizeJWT returns a caller that is valid until the JWT expires.
func (s *core) recognizeJWT(ctx context.Context, call *budget.Call, r *rule, jwt string) (*Caller, error) {
	provider := s.options.Provider
	if provider == nil {
		return nil, unauthenticated("the token is a JWT, but this node has no OpenID Connect provider: " +
			"start all nodes with --oidc-issuer, or use a token from chorale tokens create. " +
			"A user token needs the header typ: " + usertoken.Type)
	}

	cost := verifyCost + time.Duration(len(jwt))*jwtByteCost
	claims, err := provider.Verify(ctx, jwt, func() error { return call.ThrottleUnauthenticated(ctx, cost) })
	if err != nil {
		return nil, ProviderError(err)
	}

	who := &person{Issuer: provider.Issuer(), Subject: claims.Subject, Name: claims.Name}
	caller, err := s.acceptClaims(ctx, r, claims)
	if err != nil {
		return nil, refusedPerson{err, who}
	}
	caller.name(who)
	return caller, nil
}

// acceptClaims checks the times and the groups of a genuine JWT.
func (s *core) acceptClaims(ctx context.Context, r *rule, claims *openid.Claims) (*Caller, error) {
	until := &validity{ends: claims.Expires}
	now := s.replica.Clock().Time()
	if err := s.checkValidity(until); err != nil {
		return nil, err
	}
	if claims.NotBefore.After(now.Add(clockSkew)) {
		return nil, s.byClock("UNAUTHENTICATED", "the JWT is valid only from "+claims.NotBefore.UTC().Format(time.RFC3339),
			"check the provider's clock")
	}

	// If lookUp finds no token, it catches up with the leader and tries again, because the token may be new.
	var refusal error
	caller, err := s.lookUp(ctx, r, func(p *access.Policy) (t *access.Token) {
		t, refusal = p.ByGroups(claims.Subject, claims.Groups, now.UnixNano())
		return t
	}, fmt.Sprintf("%.128q has no rights, because none of the groups [%.300s] has a token: an operator can grant "+
		"rights with chorale tokens create NAME --group GROUP", claims.Name, strings.Join(claims.Groups, ", ")))
	if refusal != nil {
		return nil, unauthenticated("%v", refusal)
	}
	if err != nil {
		return nil, err
	}

	caller.validity = until
	return caller, nil
}

// name says which person a new caller is, unless p is nil.
func (s *Caller) name(p *person) {
	if p != nil {
		s.person, s.who = p, p.who()
	}
}

// ProviderError returns the *Error for an error of package openid. It returns other errors as they are.
func ProviderError(err error) error {
	switch {
	case errors.Is(err, openid.ErrRefused):
		return unauthenticated("%v", err)
	case errors.Is(err, openid.ErrUnavailable):
		return newError(Unavailable, "PROVIDER_UNAVAILABLE", err.Error(), nil)
	}
	return err
}
