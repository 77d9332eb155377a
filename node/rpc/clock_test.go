package rpc

import (
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// setTime makes the cluster's time differ from time.Now, which stands for a node with a wrong clock.
func (r *rig) setTime(ahead time.Duration) {
	r.ahead.Store(int64(ahead))
	r.until("the cluster has the time", func() bool { return (time.Until(r.replica.Now()) - ahead).Abs() < time.Minute })
}

// TestLimitWithWrongClock checks that the limit on recoveries notices a publish whose timestamp is old by the local clock.
func TestLimitWithWrongClock(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.setTime(-time.Hour)
	before := time.Now()
	r.publish("x", "a")
	if last := r.server.recoveries.lastPublish(); last.Before(before) {
		t.Errorf("the limiter thinks that the last publish was %v ago", time.Since(last))
	}
}

// TestTokensExpireByClusterTime checks the creation of a token, new calls and open streams.
func TestTokensExpireByClusterTime(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	r := newRig(t, true)
	r.setTime(-day)
	secret := must(r.access.CreateToken(t.Context(), &api.CreateTokenRequest{Name: "a", Rights: adminOf("a"), TtlNanos: int64(time.Hour)}))
	stream := must(r.client.Subscribe(r.with(secret), &api.SubscribeRequest{Filters: []string{"a"}}))
	must(stream.Recv())
	r.setTime(-day + 2*time.Hour)
	if _, err := r.client.GetStatus(r.with(secret), &api.GetStatusRequest{}); status.Code(err) != codes.Unauthenticated {
		t.Fatalf("a new call: got %v, want an expired token", err)
	}
	if err := finalError(stream); status.Code(err) != codes.Unauthenticated {
		t.Errorf("an open stream: got %v, want an expired token", err)
	}
}

// TestExpiryWithoutClusterTime checks that a node that has only its own clock sends the client to another node.
func TestExpiryWithoutClusterTime(t *testing.T) {
	t.Parallel()
	_, transport := raft.NewInmemTransport("solo")
	r := startRig(t, transport, noPeers{})
	if err := r.server.checkExpiry(&access.Token{Expires: 1}); status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
}
