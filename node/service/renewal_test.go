package service

import (
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/replica"
	"chorale/node/service/servicetest"
	"chorale/raftfsm"
)

// TestGracePeriodEnds follows all that depends on a secret, whether it began before or after the rotation.
func TestGracePeriodEnds(t *testing.T) {
	name := &api.TokenName{Name: issuerName}
	for how, end := range map[string]func(userRig){
		"in time":       func(r userRig) { r.setTime(6 * time.Minute) },
		"by a rotation": func(r userRig) { must.Get(RotateToken.Do(r.t.Context(), r.root, name)) },
		"by revocation": func(r userRig) { must.Get(RevokeToken.Do(r.t.Context(), r.root, name)) },
	} {
		t.Run(how, func(t *testing.T) {
			r := newUserRig(t)
			var secrets []string
			var streams []responses[api.ReadResponse]
			useOldSecret := func() {
				for _, secret := range []string{r.issuer.secret, r.issue("alice"), r.signIn(r.issuer)} {
					stream := open(r.rig, Read, must.Get(r.authenticate(secret)), readOwn())
					must.Get(stream.Recv())
					secrets, streams = append(secrets, secret), append(streams, stream)
				}
			}

			useOldSecret()
			renewal := &api.RenewTokenRequest{Name: issuerName, Grace: api.Duration(5 * time.Minute)}
			renewed := must.Get(RenewToken.Do(t.Context(), r.root, renewal))
			useOldSecret()
			for _, secret := range secrets {
				must.Get(r.authenticate(secret))
			}
			for _, stream := range streams {
				must.Get(stream.Recv())
			}

			end(r)
			for i, secret := range secrets {
				must.Equal(t, kindOf(errorOf(r.authenticate(secret))), Unauthenticated)
				must.Equal(t, kindOf(finalError(streams[i])), Unauthenticated)
			}
			must.Equal(t, errorOf(r.authenticate(renewed.Secret)) == nil, how == "in time")

			// The leader refuses the batch even if a follower with a slow clock has accepted it.
			refusal := make(chan error, 1)
			r.Submit(t.Context(), new(r.issuer.token.Credential()), servicetest.Batch("late", "a/x"),
				func(_ []raftfsm.Outcome, err error) { refusal <- err })
			must.Fail(t, <-refusal, replica.ErrUnavailable)
		})
	}
}

func TestRenewalWaitsForTheUpgrade(t *testing.T) {
	if testing.Short() {
		t.Skip("each refusal waits for the feature level")
	}
	t.Parallel()
	r := newRigOn(t, servicetest.WithFeatures(t, 1))
	ctx, name := t.Context(), &api.TokenName{Name: "app"}
	create := &api.CreateTokenRequest{Name: "app", Ttl: api.Duration(time.Hour)}
	wantRefusal := func(err error) {
		t.Helper()
		if kindOf(err) != Refused || !strings.Contains(err.Error(), "finish the upgrade") {
			t.Errorf("got %v", err)
		}
	}

	must.Get(CreateToken.Do(ctx, r.root, create))
	wantRefusal(errorOf(RenewToken.Do(ctx, r.root, &api.RenewTokenRequest{Name: "app", Grace: api.Duration(time.Hour)})))
	must.Get(RotateToken.Do(ctx, r.root, name))

	r.setTime(2 * time.Hour)
	wantRefusal(errorOf(CreateToken.Do(ctx, r.root, create)))

	// An older node must be able to read the state.
	must.Get(RevokeToken.Do(ctx, r.root, name))
	must.Equal(t, r.service.policy().IsZero(), true)
}
