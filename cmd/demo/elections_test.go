package main

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"chorale/api"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs"
	"chorale/membership/voters"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

var (
	errNoLeader = api.Error(codes.Unavailable, "NO_LEADER", "waiting for a leader", nil)
	errUnknown  = api.Unknown("the leader has changed")
	errQuorum   = api.Error(codes.FailedPrecondition, voters.ReasonQuorum, "too few healthy voters", nil)
	errRemoved  = api.Error(codes.FailedPrecondition, voters.ReasonRemoved, "already removed", nil)
	errInvalid  = api.Error(codes.InvalidArgument, "INVALID", "wrong ID", nil)
)

// electingNode fails its first calls of the service Admin, as a node can during an election.
type electingNode struct {
	api.UnimplementedAdminServer
	api.UnimplementedStreamServer

	failures []error
	calls    atomic.Int32
}

func (n *electingNode) failure() error {
	if i := int(n.calls.Add(1)) - 1; i < len(n.failures) {
		return n.failures[i]
	}
	return nil
}

func (n *electingNode) GetStatus(context.Context, *api.GetStatusRequest) (*api.GetStatusResponse, error) {
	return &api.GetStatusResponse{History: &api.HistoryStatus{Stores: 1}}, nil
}

func (n *electingNode) GetLayout(context.Context, *api.GetLayoutRequest) (*api.Layout, error) {
	return &api.Layout{}, n.failure()
}

func (n *electingNode) ChangeMember(context.Context, *api.ChangeMemberRequest) (*api.ChangeMemberResponse, error) {
	return &api.ChangeMemberResponse{}, n.failure()
}

func startElectingNode(t *testing.T, failures ...error) *procs.Node {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)

	n := &electingNode{failures: failures}
	server := grpc.NewServer()
	api.RegisterAdminServer(server, n)
	api.RegisterStreamServer(server, n)
	go server.Serve(listener)
	t.Cleanup(server.Stop)

	node := new(procs.Node)
	node.API = listener.Addr().String()
	return node
}

func TestCallOutlastsElection(t *testing.T) {
	_, err := awaitCompaction(t.Context(), startElectingNode(t, errNoLeader, errNoLeader))
	must.OK(t, err)
}

func TestRemovalOutlastsElection(t *testing.T) {
	for name, test := range map[string]struct {
		failures []error
		succeeds bool
	}{
		"not committed": {[]error{errUnknown, errNoLeader, errQuorum}, true},
		"committed":     {[]error{errUnknown, errRemoved, errInvalid}, true}, // a third attempt would fail
		"a mistake":     {[]error{errInvalid}, false},
	} {
		c, err := dial(startElectingNode(t, test.failures...))
		must.OK(t, err)
		defer c.Close()

		if err := requestRemoval(t.Context(), admin.New(c), "n1"); (err == nil) != test.succeeds {
			t.Errorf("%s: got %v, want success: %v", name, err, test.succeeds)
		}
	}
}
