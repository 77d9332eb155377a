package rpc

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/admission/budget"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// These tests check that gRPC calls count against the node's memory budget, and what happens when they hold too much.
// The budget has no timer here. Each call of Sweep stands for one of its regular checks.

// rigBytes is the memory budget of the tests' server. One tenant's unsent responses may take a quarter of it.
const rigBytes = 256 << 20

// countingListener adds each new connection to the budget.
type countingListener struct {
	net.Listener
	budget *budget.Budget
}

func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.budget.Add(conn), nil
}

// dialSmallWindow returns another connection, whose flow-control window is 64 KiB per call. The rest of a larger
// response stays in the server's memory until the client reads.
func (r *rig) dialSmallWindow() *grpc.ClientConn {
	conn := must.Get(grpc.NewClient(r.conn.Target(), grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	r.t.Cleanup(func() { conn.Close() })
	return conn
}

// getWithoutReading calls Get, but doesn't read the response.
func getWithoutReading(ctx context.Context, conn *grpc.ClientConn, name string) grpc.ClientStream {
	s := must.Get(conn.NewStream(ctx, &grpc.StreamDesc{}, api.Messages_Get_FullMethodName))
	s.SendMsg(&api.GetRequest{Topic: name}) // RecvMsg reports the error
	return s
}

func (r *rig) untilBudget(what string, ok func(budget.Status) bool) {
	r.t.Helper()
	r.Until(what, func() bool { return ok(r.budget.Status()) })
}

// TestUnreadResponseCountsUntilRevoked checks that a call uses its token's quota for as long as its response is unsent.
// Revoking the token must close the connection, and free that memory.
func TestUnreadResponseCountsUntilRevoked(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 500<<10), "shop/a")
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: "shop", Subscriptions: 1}))
	conn, q := r.dialSmallWindow(), &api.GetRequest{Topic: "shop/a"}

	// The quota allows one read at a time. Any number may follow each other, if their responses are read.
	for range 20 {
		must.Get(api.NewMessagesClient(conn).Get(shop, q))
	}

	unread := getWithoutReading(shop, conn, "shop/a")
	must.Get(unread.Header()) // the handler has returned
	if _, err := api.NewMessagesClient(r.conn).Get(shop, q); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a second read: %v", err)
	}

	must.Get(r.access.RevokeToken(t.Context(), &api.TokenName{Name: "shop"}))
	r.budget.Sweep() // a revoked call has two sweeps to deliver its error
	r.budget.Sweep()
	if err := unread.RecvMsg(&api.Delivery{}); status.Code(err) != codes.Unavailable {
		t.Errorf("after the revocation: %v", err)
	}
	r.untilBudget("all is released", func(s budget.Status) bool {
		return s.Calls == 0 && s.UnsentBytes == 0 && s.Closed[budget.Revoked] == 1
	})
}

// TestReadersWaitForRoom checks that readers who ask for more than the budget at once wait, and that all are served.
func TestReadersWaitForRoom(t *testing.T) {
	t.Parallel()
	const readers, size = 120, 900 << 10
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", size), "shop/a")
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	otherTenant := t.Context()
	conn := r.dialSmallWindow()

	// Fill the tenant's share of the budget. The calls beyond it get no response yet.
	var streams []grpc.ClientStream
	for range readers {
		s := getWithoutReading(shop, conn, "shop/a")
		if streams = append(streams, s); r.budget.Status().UnsentBytes < rigBytes/4 {
			must.Get(s.Header())
		}
	}

	// Other tenants are still served.
	must.Get(api.NewMessagesClient(r.conn).Get(otherTenant, &api.GetRequest{Topic: "shop/a"}))

	// Each response that is read makes room for another.
	errs := make(chan error)
	for _, s := range streams {
		go func() { errs <- s.RecvMsg(&api.Delivery{}) }()
	}
	for range streams {
		if err := <-errs; err != nil {
			t.Error(err)
		}
	}
	if r.budget.Status().Waited == 0 {
		t.Error("no reader has waited")
	}
}

// TestOnlyStalledConnectionIsClosed leaves a large response unread on each of two connections. One of them goes on
// reading the responses of other calls, so it must stay open. The other reads nothing, and must be closed.
func TestOnlyStalledConnectionIsClosed(t *testing.T) {
	t.Parallel()
	const sweepsPerAttempt = 70 // more than the 60 for which the budget tolerates a stall
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 500<<10), "a")
	active, stalled := r.dialSmallWindow(), r.dialSmallWindow()
	onActive := getWithoutReading(t.Context(), active, "a")
	onStalled := getWithoutReading(t.Context(), stalled, "a")
	must.Get(onActive.Header())
	must.Get(onStalled.Header())

	// Several attempts may be needed, because the stall begins only when the window is full.
	r.Until("a connection is closed", func() bool {
		for range sweepsPerAttempt {
			must.Get(api.NewStreamClient(active).GetStatus(t.Context(), &api.GetStatusRequest{}))
			r.budget.Sweep()
		}
		return r.budget.Status().Closed[budget.Stalled] > 0
	})

	if err := onActive.RecvMsg(&api.Delivery{}); err != nil {
		t.Errorf("the connection that reads: %v", err)
	}
	if err := onStalled.RecvMsg(&api.Delivery{}); status.Code(err) != codes.Unavailable {
		t.Errorf("the connection that reads nothing: %v", err)
	}
}

// TestLargeHealthCheckIsNotRead checks that a caller without a token can't make the node buffer a large request.
func TestLargeHealthCheckIsNotRead(t *testing.T) {
	t.Parallel()
	r := newRig(t, false)
	_, err := r.health.Check(t.Context(),
		&grpc_health_v1.HealthCheckRequest{Service: strings.Repeat("x", budget.MaxPublicBytes)})
	// gRPC reports Canceled if the connection closes while the request is still being written
	if code := status.Code(err); code != codes.Unavailable && code != codes.Canceled {
		t.Fatalf("the call ended with %v", err)
	}
	r.Until("the connection is counted", func() bool { return r.budget.Status().Closed[budget.Oversized] == 1 })
}

// TestRefusalBuildsNoFilters checks that a caller without rights is refused before its filters are parsed. The test
// isn't parallel, because it counts allocations.
func TestRefusalBuildsNoFilters(t *testing.T) {
	r := newRig(t, true)
	q := &api.SubscribeRequest{}
	for i := range 3000 {
		q.Filters = append(q.Filters, fmt.Sprint(i, strings.Repeat("/a", 31)))
	}
	none := r.token(t.Context(), "none", &api.Rights{})
	allocations := testing.AllocsPerRun(1, func() {
		if _, err := must.Get(r.client.Subscribe(none, q)).Recv(); status.Code(err) != codes.PermissionDenied {
			t.Error(err)
		}
	})
	if allocations > 5_000 { // decoding takes one for each filter, and parsing would take another
		t.Errorf("%.0f allocations", allocations)
	}
}

// TestTopicsOfAReadAreCounted checks that the budget counts what an open read keeps for each topic that it has
// delivered.
func TestTopicsOfAReadAreCounted(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	var names []string
	for i := range 10_000 {
		names = append(names, fmt.Sprint("a/", i))
	}
	r.Publish("", names...)
	read := must.Get(api.NewMessagesClient(r.conn).Read(t.Context(), &api.SubscribeRequest{Filters: []string{"a/**"}}))
	for n := 0; n < len(names); {
		n += len(must.Get(read.Recv()).Messages)
	}
	r.untilBudget("the topics count", func(s budget.Status) bool {
		return s.UnsentBytes == 0 && s.ChargedBytes > 32*int64(len(names))
	})
}
