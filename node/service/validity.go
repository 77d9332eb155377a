package service

import (
	"cmp"
	"context"
	"time"

	"chorale/api"
	"chorale/internal/access"
)

// A stream can stay open for days, so checking its caller once isn't enough. This file ends a caller's calls when its
// token has expired or was revoked or rotated, its certificate was revoked, or its JWT or sign-in has ended.
//
// There are two mechanisms. guarded checks before each response, so nothing is sent after this node has applied a
// revocation. whileValid cancels the stream's context, so that an idle stream ends, too.

// expiryCheck is how often an open stream's token is compared with the cluster's time, which can jump.
const expiryCheck = time.Second

// checkExpiry compares a token's expiry with the cluster's time, so that all nodes agree even if one has a wrong clock.
func (s *core) checkExpiry(t *access.Token) error {
	if t.Expires == 0 || !t.Expired(s.replica.Clock().Time().UnixNano()) {
		return nil
	}
	end := time.Unix(0, t.Expires).UTC().Format(time.RFC3339)
	if t.Replaced() {
		return s.byClock("UNAUTHENTICATED",
			"this secret of token "+t.Name+" was replaced, and its grace period ended at "+end, "use the new secret")
	}
	return s.byClock("UNAUTHENTICATED", "token "+t.Name+" expired at "+end, "ask an administrator to renew it")
}

// byClock refuses a caller because of the time. If this node isn't sure of the time, the client must try another.
func (s *core) byClock(reason, problem, advice string) error {
	if !s.replica.Clock().Known() {
		return s.unavailable(problem + " by this node's clock, but no leader has confirmed the time")
	}
	return newError(Unauthenticated, reason, problem+": "+advice, nil)
}

// checkToken returns an error if a token has expired, or was revoked or rotated.
// A person's token (one with a Subject) combines those of their groups at the provider. A new connection gets a token
// from the remaining groups, so the error is one that clients retry.
func (s *core) checkToken(p *access.Policy, t *access.Token) error {
	if t.User() != "" {
		return hideIssuer(s.checkToken(p, t.Issuer()))
	}
	if t.Subject() != "" && (!p.Accepts(t.Credential()) || s.checkExpiry(t) != nil) { // other groups may suffice
		return s.unavailable("the token of one of your groups has expired or was revoked: connect again")
	}
	if !p.Accepts(t.Credential()) {
		return unauthenticated("token %s was revoked, or its secret was replaced", t.Name)
	}
	return s.checkExpiry(p.Current(t))
}

// validity is the period in which a JWT or a sign-in is valid. It limits a caller more than its token does.
type validity struct {
	ends time.Time // by the cluster's clock
	// signIn is the key of the sign-in that must still exist. It is "" for a JWT.
	signIn string
}

// checkValidity returns an error if a validity period has ended. A nil one never ends.
func (s *core) checkValidity(v *validity) error {
	switch {
	case v == nil:
		return nil
	case v.signIn != "" && s.signInValue(v.signIn) == nil:
		return unauthenticated(sessionEnded)
	case s.replica.Clock().Time().Before(v.ends):
		return nil
	case v.signIn != "":
		return s.byClock("UNAUTHENTICATED", "the session ended at "+v.ends.UTC().Format(time.RFC3339), "sign in again")
	}
	return s.byClock(api.ReasonTokenExpired, "the JWT expired at "+v.ends.UTC().Format(time.RFC3339),
		"connect again with a new one")
}

// onValidityEnd calls f when a validity period has ended, unless ctx ends first. It notices a sign-out within
// expiryCheck.
func (s *core) onValidityEnd(ctx context.Context, v *validity, f func()) {
	time.AfterFunc(min(v.ends.Sub(s.replica.Clock().Time()), expiryCheck), func() {
		switch {
		case ctx.Err() != nil:
		case s.checkValidity(v) != nil:
			f()
		default:
			s.onValidityEnd(ctx, v, f)
		}
	})
}

// watched is a token, and the fingerprint of the caller's certificate or "".
type watched struct {
	token       *access.Token
	fingerprint string
}

// awaitInvalid returns when the token or the certificate is no longer valid, or ctx ends.
func (s *core) awaitInvalid(ctx context.Context, t *access.Token, fingerprint string) {
	for {
		p, changed := s.replica.State().Access()
		if ctx.Err() != nil || s.checkToken(p, t) != nil || s.isRevoked(fingerprint) {
			return
		}

		var expired <-chan time.Time
		if end := p.Current(t).Expires; end != 0 {
			expired = time.After(min(time.Unix(0, end).Sub(s.replica.Clock().Time()), expiryCheck))
		}
		select {
		case <-changed:
		case <-expired:
		case <-ctx.Done():
		}
	}
}

// tokenWatch represents a goroutine that runs awaitInvalid. All streams of a token and of its users share one.
type tokenWatch struct {
	valid   context.Context
	end     context.CancelFunc
	streams int
}

// onInvalid calls f when the token or the certificate is no longer valid. The caller must call stop once.
func (s *core) onInvalid(t watched, f func()) (stop func()) {
	s.watching.Lock()
	defer s.watching.Unlock()

	w := s.watches[t]
	if w == nil {
		w = &tokenWatch{}
		w.valid, w.end = context.WithCancel(context.Background())
		s.watches[t] = w
		go func() {
			defer w.end()
			s.awaitInvalid(w.valid, t.token, t.fingerprint)
		}()
	}

	w.streams++
	unhook := context.AfterFunc(w.valid, f)
	return func() {
		unhook()
		s.watching.Lock()
		defer s.watching.Unlock()
		w.streams--
		if w.streams == 0 {
			w.end()
			delete(s.watches, t)
		}
	}
}

// checkValid returns an error if the caller's token or certificate is no longer valid.
func (s *Caller) checkValid() error {
	return cmp.Or(s.checkKey(), s.checkValidity(s.validity), s.checkToken(s.policy(), s.token))
}

// whileValid runs the handler of a stream, and cancels its context when the caller's token becomes invalid.
func (s *Caller) whileValid(ctx context.Context, handle func(context.Context) error) error {
	if s.token != access.Root || s.key.Fingerprint != "" {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer s.onInvalid(watched{s.token.Issuer(), s.key.Fingerprint}, cancel)()
		if s.validity != nil {
			s.onValidityEnd(ctx, s.validity, cancel)
		}
	}

	if err := handle(ctx); err != nil {
		return cmp.Or(s.checkValid(), err)
	}
	return nil
}

// guarded wraps a function that sends responses, so that it sends nothing after the caller's token has become invalid.
func guarded[R any](s *Caller, send func(*R) error) func(*R) error {
	return func(response *R) error {
		if err := s.checkValid(); err != nil {
			return err
		}
		return send(response)
	}
}
