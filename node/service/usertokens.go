package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/admission/budget"
	"chorale/node/delivery"
	"chorale/node/replica"
	"chorale/node/service/usertoken"
)

// This file issues user tokens, authenticates their callers, and keeps the cluster's details out of their errors. A
// user token is a JWT with which a backend's token, the issuer, lets an end user read some of its topics. Nodes keep
// nothing about a user between calls. node/service/DESIGN.md has the reasons.

// A user token can't be revoked on its own, so its lifetime is short.
const defaultUserTTL, maxUserTTL = 15 * time.Minute, 24 * time.Hour

const issuerEnded = "the issuer of the user token (the token that signed it) is unknown, has expired, " +
	"or was rotated or revoked: get a new token"

// issueUserToken signs with the secret that the caller has presented. So it needs no leader, and writes nothing.
func (s *Caller) issueUserToken(_ context.Context, q *api.IssueUserTokenRequest) (*api.UserToken, error) {
	if s.secret == "" {
		return nil, fmt.Errorf("%w: user tokens are signed with the secret of a token, and this call has none: "+
			"create a token with chorale tokens create, and send its secret", access.ErrDenied)
	}
	if _, err := s.token.ForUser(q.User, q.Subscribe); err != nil {
		return nil, err
	}

	ttl := cmp.Or(q.Ttl.AsDuration(), defaultUserTTL)
	if ttl < 0 || ttl > maxUserTTL {
		return nil, fmt.Errorf("%w: a user token can't last for %v: want a ttl of up to 24h", replica.ErrInvalid, ttl)
	}
	// A JWT counts whole seconds. Round up, so that a short-lived token isn't expired from the start.
	expires := s.replica.Clock().Time().Add(ttl + time.Second - 1)
	if s.token.Expired(expires.UnixNano()) {
		expires = time.Unix(0, s.token.Expires)
	}
	expires = expires.Truncate(time.Second)

	claims := usertoken.Claims{User: q.User, Subscribe: q.Subscribe, Expires: expires}
	jwt, err := usertoken.Sign(s.secret, claims)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	return &api.UserToken{Token: jwt, ExpireTime: api.Timestamp(expires.UnixNano())}, nil
}

// claimsUserToken reports whether the credentials have a user token, genuine or not.
func (c Credentials) claimsUserToken() bool {
	_, bearer, _ := strings.Cut(c.Authorization, " ")
	_, isUserToken := usertoken.KeyID(bearer)
	return isUserToken
}

// recognizeUser returns a caller that is valid until its user token expires. A backend can sign any claims, so this
// repeats all checks of issueUserToken.
func (s *core) recognizeUser(ctx context.Context, call *budget.Call, r *rule, jwt, keyID string) (*Caller, error) {
	cost := verifyCost + time.Duration(min(len(jwt), usertoken.MaxBytes))*jwtByteCost
	if err := call.ThrottleUnauthenticated(ctx, cost); err != nil {
		return nil, err
	}

	issuer, err := s.lookUp(ctx, r, func(p *access.Policy) *access.Token { return p.ByPublicKey(keyID) }, issuerEnded)
	if e, ok := errors.AsType[expiredToken](err); ok { // anybody can name a key, so don't take the caller for the issuer
		return nil, hideIssuer(e.error)
	} else if err != nil {
		return nil, err
	}

	if err := s.verifying.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.verifying.Release(1)

	claims, err := usertoken.Verify(jwt, issuer.token.PublicKey)
	if err != nil {
		return nil, unauthenticated("%v", err)
	}
	until := &validity{ends: claims.Expires}
	if err := cmp.Or(s.checkValidity(until), s.checkNotEarly(claims)); err != nil {
		return nil, err
	}

	t, err := issuer.token.ForUser(claims.User, claims.Subscribe)
	if errors.Is(err, access.ErrDenied) { // its text lists the issuer's filters
		return nil, unauthenticated("the user token has a filter that its issuer can't grant: sign it with narrower filters")
	} else if err != nil {
		return nil, unauthenticated("the user token is %v", err)
	}

	// The call keeps the decoded claims.
	if err := call.ChargeMemory(int64(len(jwt))); err != nil {
		return nil, err
	}
	return &Caller{core: s, token: t, validity: until, who: whoHas(t)}, nil
}

// checkNotEarly refuses a user token that isn't valid yet, or that would last too long.
func (s *core) checkNotEarly(c usertoken.Claims) error {
	latest := s.replica.Clock().Time().Add(clockSkew) // what the signer's clock may show
	switch {
	case c.NotBefore.After(latest):
		return s.byClock("UNAUTHENTICATED", "the user token is valid only from "+c.NotBefore.UTC().Format(time.RFC3339),
			"check the issuer's clock")
	case c.Expires.After(latest.Add(maxUserTTL)):
		return s.byClock("UNAUTHENTICATED", "the user token expires in more than 24h", "sign it with an earlier exp")
	}
	return nil
}

// hideIssuer converts an error of checkToken or checkExpiry, which names the issuer, for an end user.
func hideIssuer(err error) error {
	if isKind(err, Unauthenticated) {
		return unauthenticated(issuerEnded)
	}
	return err
}

// restrictUserRead refuses the parts of a read that are only for trusted callers. A condition is a program that the
// node would have to compile and run, and slots belong to groups.
func (s *Caller) restrictUserRead(q *api.SubscribeRequest) error {
	switch {
	case !s.endUser:
		return nil
	case q.Where != "":
		return fmt.Errorf("%w: a user token can't search: leave out the condition (where), or search in your backend",
			access.ErrDenied)
	case q.Slot != nil:
		return fmt.Errorf("%w: a user token can't read a slot of a group: use an ordinary token", access.ErrDenied)
	}

	// Clients offer reports with any token, but an end user can't call ReportHandled. They send none if they get no ID.
	q.ReportHandled = false
	return nil
}

// errTooManyCalls looks like a rate quota, so that clients wait and try again.
var errTooManyCalls = newError(Exhausted, api.ReasonQuota,
	fmt.Sprintf("this user already has %d open calls at this node: "+
		"close a subscription, or pass several filters to one", budget.MaxUserCalls),
	map[string]string{api.RetryAfterKey: "1000"})

// userUnavailable replaces the texts that can name nodes, addresses or files.
const userUnavailable = "this node can't serve the request now: try again later, or at another node"

// hideCluster must be deferred before finish. If the caller is an end user, it keeps only what programs need of an
// error, unless the error is about the user's own request.
func (s *Caller) hideCluster(err *error) {
	e, ok := errors.AsType[*Error](*err)
	if !ok || !s.endUser || errors.Is(e, errTooManyCalls) {
		return
	}

	hidden := &Error{Kind: e.Kind, Reason: e.Reason, Message: userUnavailable}
	switch e.Kind {
	case Invalid, Unauthenticated, Denied, NotFound, Refused, OutOfRange:
		return
	case Exhausted:
		hidden.Message = delivery.UnnamedQuota
	}

	hidden.Details = map[string]string{}
	for _, key := range []string{api.RetryAfterKey, noLeaderKey} {
		if value, ok := e.Details[key]; ok {
			hidden.Details[key] = value
		}
	}
	*err = hidden
}
