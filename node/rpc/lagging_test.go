package rpc

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/service/peers"
	"chorale/node/service/servicetest"
	"chorale/node/transport/handshake"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// throttled is a transport that can hold back entries. Heartbeats always pass.
type throttled struct {
	*raft.InmemTransport
	delayed atomic.Bool
}

func (v *throttled) AppendEntries(
	id raft.ServerID, to raft.ServerAddress, q *raft.AppendEntriesRequest, a *raft.AppendEntriesResponse,
) error {
	if len(q.Entries) > 0 && v.delayed.Load() {
		return errors.New("held back")
	}
	return v.InmemTransport.AppendEntries(id, to, q, a)
}

func (*throttled) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// onlyLeader is a peers.Directory.
type onlyLeader struct{ *rig }

func (d onlyLeader) API(raft.ServerID) (string, bool) { return d.conn.Target(), true }
func (onlyLeader) Others() []raft.ServerID            { return nil }
func (d onlyLeader) Hello(to raft.ServerID) handshake.Hello {
	return handshake.Hello{Cluster: d.State().Cluster(), To: to}
}

// startPair starts a leader and a follower. The follower forwards calls with invoke, or to the leader if that is nil.
func startPair(
	t *testing.T, invoke func(context.Context, raft.ServerID, string, any, any) error,
) (leader, follower *rig, link *throttled) {
	_, a := raft.NewInmemTransport("a")
	_, b := raft.NewInmemTransport("b")
	a.Connect("b", b)
	b.Connect("a", a)
	link = &throttled{InmemTransport: a}
	servers := []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b", Suffrage: raft.Nonvoter}}
	leader = serve(t, servicetest.Start(t, link, servicetest.NoPeers{}, servers...), nil)
	toLeader := peers.New(onlyLeader{leader})
	t.Cleanup(toLeader.Close)
	if invoke == nil {
		invoke = toLeader.Forward
	}
	follower = serve(t, servicetest.Start(t, b, toLeader), Forwarder(invoke))
	follower.Until("it is ready", func() bool { return follower.Readiness().Ready() })
	return leader, follower, link
}

// TestRevocationAtLaggingNode checks that a revoked token changes nothing at a node that is ready, but hasn't applied
// the revocation yet.
func TestRevocationAtLaggingNode(t *testing.T) {
	t.Parallel()
	leader, follower, link := startPair(t, nil)
	cluster := api.NewAdminClient(follower.conn)
	kept := leader.token(t.Context(), "kept", adminOf("**"))
	revoked := leader.token(t.Context(), "revoked", adminOf("**"))
	rotated := leader.token(t.Context(), "rotated", adminOf("**"))
	follower.Until("it has the tokens", func() bool { return follower.State().End() == leader.State().End() })
	link.delayed.Store(true)
	must.Get(leader.access.RevokeToken(t.Context(), &api.TokenName{Name: "revoked"}))
	must.Get(leader.access.RotateToken(t.Context(), &api.TokenName{Name: "rotated"}))

	end := leader.State().End()
	for name, ctx := range map[string]context.Context{"revoked": revoked, "rotated": rotated} {
		must.Get(follower.client.GetStatus(ctx, &api.GetStatusRequest{})) // the node still accepts the token
		if got := follower.outcomes(ctx, servicetest.Batch("x", "a")); got != "UNAVAILABLE" {
			t.Errorf("%s: publishing: %s", name, got)
		}
		if _, err := cluster.Drain(ctx, &api.DrainRequest{NodeId: "nobody"}); status.Code(err) != codes.Unauthenticated {
			t.Errorf("%s: draining: %v", name, err)
		}
		if err := finalError(must.Get(cluster.ReadState(ctx,
			&api.ReadStateRequest{}))); status.Code(err) != codes.Unauthenticated {
			t.Errorf("%s: a backup: %v", name, err)
		}
	}
	if got := leader.State().End(); got != end {
		t.Errorf("the tokens have added %d messages", got-end)
	}
	if got := follower.outcomes(kept, servicetest.Batch("x", "a")); got != "STORED" {
		t.Errorf("a valid token: %s", got)
	}
	if _, err := cluster.Drain(kept, &api.DrainRequest{NodeId: "nobody"}); status.Code(err) != codes.NotFound {
		t.Errorf("a valid token: draining: %v", err)
	}
}
