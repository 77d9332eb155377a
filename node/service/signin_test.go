package service

import (
	"context"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/node/replica/registers"
)

func (r *rig) signIn(s *Caller) string {
	return must.Get(SignIn.Do(r.t.Context(), s, &SignInRequest{})).Secret
}

// verdict returns the kind of the error for a caller with this secret.
func (r *rig) verdict(secret string) Kind {
	_, err := r.service.Authenticate(r.t.Context(), Credentials{Authorization: "Bearer " + secret}, GetStatus)
	return kindOf(err)
}

func (r *rig) signIns() (n int) {
	for range r.State().Registers().Below(registers.SignIns) {
		n++
	}
	return n
}

func TestSignInsEnd(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(r *rig, s *Caller){
		"sign-out": func(r *rig, s *Caller) { must.Get(SignOut.Do(r.t.Context(), s, &struct{}{})) },
		"rotation": func(r *rig, _ *Caller) { must.Get(RotateToken.Do(r.t.Context(), r.root, &api.TokenName{Name: "t"})) },
		"lifetime": func(r *rig, _ *Caller) { r.ClockAhead.Store(int64(DefaultSessionLifetime + time.Minute)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, true)
			secret := r.signIn(r.token(r.root, "t", adminOf("a/**")))
			s := r.with(&api.TokenSecret{Secret: secret})
			if _, err := SignIn.Do(t.Context(), s, &SignInRequest{}); kindOf(err) != Invalid {
				t.Errorf("a sign-in can be extended: %v", err)
			}
			later := time.Now().AddDate(1, 0, 0).Format(endFormat)
			if got := r.verdict(signInPrefix + later + secret[strings.LastIndex(secret, "_"):]); got != Unauthenticated {
				t.Errorf("with a later end: got %q", got)
			}
			stream := open(r, Subscribe, s, &api.SubscribeRequest{Filters: []string{"a/**"}})
			must.Get(stream.Recv())
			end(r, s)
			if err := finalError(stream); kindOf(err) != Unauthenticated {
				t.Errorf("the stream ends with %v", err)
			}
			if got := r.verdict(secret); got != Unauthenticated {
				t.Errorf("afterwards: got %q", got)
			}
		})
	}
}

func TestEndedSignInsAreDeleted(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	s := r.token(r.root, "t", adminOf("**"))
	r.signIn(s)
	r.service.options.SessionLifetime = 3 * DefaultSessionLifetime
	lasting := r.signIn(s)
	r.ClockAhead.Store(int64(2 * DefaultSessionLifetime))
	r.Until("one is left", func() bool {
		r.service.deleteEndedSignIns(t.Context())
		return r.signIns() < 2
	})
	if got := r.verdict(lasting); got != "" {
		t.Errorf("the other one: got %q", got)
	}
}

// TestSignOutAfterUnknownOutcome has a sign-in whose register was stored, although its node has given up waiting.
func TestSignOutAfterUnknownOutcome(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	secret := r.signIn(r.token(r.root, "t", adminOf("a/**")))
	key := parseSignIn(secret).signIn
	r.service.localSignIns.add(localSignIn{key: key, value: r.service.signInValue(key)})
	must.Get(SignOut.Do(t.Context(), r.with(&api.TokenSecret{Secret: secret}), &struct{}{}))
	if got := r.verdict(secret); got != Unauthenticated {
		t.Errorf("after the sign-out: got %q", got)
	}
}

func TestSignInsOfOnePersonAreLimited(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.group("ops", adminOf("**"))
	alice, other := r.person("alice", "ops"), r.signIn(r.person("alice2", "ops"))
	var last string
	for range maxSignInsPerPerson + 2 {
		last = r.signIn(alice)
	}
	if n := r.signIns(); n != maxSignInsPerPerson+1 {
		t.Errorf("%d sign-ins", n)
	}
	if r.verdict(last) != "" || r.verdict(other) != "" {
		t.Error("the wrong sign-in has ended")
	}
}

func TestSignInsDuringAnOutage(t *testing.T) {
	t.Parallel()
	r := newRig(t, false) // never has a leader
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	signIn := func(id access.ID, admin string) (*SignedIn, error) {
		token := &access.Token{ID: id, Rights: access.Rights{Admin: []string{admin}}}
		return (&Caller{core: r.service.core, token: token, usage: r.root.usage}).signIn(impatient, &SignInRequest{})
	}
	works := func(s *SignedIn) bool { return r.service.signInValue(parseSignIn(s.Secret).signIn) != nil }

	other, first := must.Get(signIn(1, "**")), must.Get(signIn(2, "**"))
	var last *SignedIn
	for range maxLocalSignIns {
		last = must.Get(signIn(2, "**"))
	}
	if !works(other) || works(first) || !works(last) {
		t.Errorf("the other caller's works: %v; the first: %v; the last: %v", works(other), works(first), works(last))
	}
}
