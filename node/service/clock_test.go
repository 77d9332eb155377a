package service

import (
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/must"
)

// setTime makes the cluster's time differ from time.Now, which stands for a node with a wrong clock.
func (r *rig) setTime(ahead time.Duration) {
	r.ClockAhead.Store(int64(ahead))
	r.Until("the cluster has the time", func() bool { return (time.Until(r.Clock().Time()) - ahead).Abs() < time.Minute })
}

// TestTokensExpireByClusterTime checks the creation of a token, new calls and open streams.
func TestTokensExpireByClusterTime(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	r := newRig(t, true)
	r.setTime(-day)
	secret := must.Get(CreateToken.Do(t.Context(), r.root, &api.CreateTokenRequest{
		Name: "a", Rights: adminOf("a"), Ttl: api.Duration(time.Hour),
	}))
	old := r.with(secret)
	stream := open(r, Subscribe, old, &api.SubscribeRequest{Filters: []string{"a"}})
	must.Get(stream.Recv())
	r.setTime(-day + 2*time.Hour)
	if _, err := GetStatus.Do(t.Context(), old, &api.GetStatusRequest{}); kindOf(err) != Unauthenticated {
		t.Fatalf("a new call: got %v, want an expired token", err)
	}
	_, err := r.service.Authenticate(t.Context(), Credentials{Authorization: "Bearer " + secret.Secret}, GetStatus)
	if kindOf(err) != Unauthenticated {
		t.Errorf("a new caller: got %v, want an expired token", err)
	}
	if err := finalError(stream); kindOf(err) != Unauthenticated {
		t.Errorf("an open stream: got %v, want an expired token", err)
	}
}

// TestExpiryWithoutClusterTime checks that a node that has only its own clock sends the client to another node.
func TestExpiryWithoutClusterTime(t *testing.T) {
	t.Parallel()
	r := newRig(t, false)
	if err := r.service.checkExpiry(&access.Token{Expires: 1}); kindOf(err) != Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
}
