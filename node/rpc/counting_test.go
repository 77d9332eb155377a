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

// rigBytes is the budget of a rig. A tenant may have a quarter of it unsent.
const rigBytes = 256 << 20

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

// narrow returns another connection, which accepts only 64 KiB of each response that isn't read.
func (r *rig) narrow() *grpc.ClientConn {
	conn := must.Get(grpc.NewClient(r.conn.Target(), grpc.WithStaticStreamWindowSize(64<<10),
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	r.t.Cleanup(func() { conn.Close() })
	return conn
}

// askLatest calls Get, but doesn't read the response.
func askLatest(ctx context.Context, conn *grpc.ClientConn, name string) grpc.ClientStream {
	s := must.Get(conn.NewStream(ctx, &grpc.StreamDesc{}, api.Messages_Get_FullMethodName))
	s.SendMsg(&api.GetRequest{Topic: name}) // RecvMsg reports the error
	return s
}

func (r *rig) untilBudget(what string, ok func(budget.Status) bool) {
	r.t.Helper()
	r.Until(what, func() bool { return ok(r.budget.Status()) })
}

func TestUnreadResponseCountsUntilRevoked(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 500<<10), "shop/a")
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: "shop", Subscriptions: 1}))
	conn, q := r.narrow(), &api.GetRequest{Topic: "shop/a"}
	for range 20 { // a response that was read doesn't count
		must.Get(api.NewMessagesClient(conn).Get(shop, q))
	}
	unread := askLatest(shop, conn, "shop/a")
	must.Get(unread.Header()) // the handler has returned
	if _, err := api.NewMessagesClient(r.conn).Get(shop, q); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a second read: %v", err)
	}
	must.Get(r.access.RevokeToken(t.Context(), &api.TokenName{Name: "shop"}))
	r.budget.Sweep()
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
	other := t.Context()
	conn := r.narrow()
	var streams []grpc.ClientStream
	for range readers {
		s := askLatest(shop, conn, "shop/a")
		if streams = append(streams, s); r.budget.Status().UnsentBytes < rigBytes/4 {
			must.Get(s.Header())
		}
	}
	must.Get(api.NewMessagesClient(r.conn).Get(other, &api.GetRequest{Topic: "shop/a"}))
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

func TestOnlyWhatReadsNothingIsClosed(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 500<<10), "a")
	slow, deaf := r.narrow(), r.narrow()
	paused := askLatest(t.Context(), slow, "a")
	lost := askLatest(t.Context(), deaf, "a")
	must.Get(paused.Header())
	must.Get(lost.Header())
	r.Until("a connection is closed", func() bool { // the stall begins only when the window is full
		for range 70 {
			must.Get(api.NewStreamClient(slow).GetStatus(t.Context(), &api.GetStatusRequest{}))
			r.budget.Sweep()
		}
		return r.budget.Status().Closed[budget.Stalled] > 0
	})
	if err := paused.RecvMsg(&api.Delivery{}); err != nil {
		t.Errorf("the connection that reads: %v", err)
	}
	if err := lost.RecvMsg(&api.Delivery{}); status.Code(err) != codes.Unavailable {
		t.Errorf("the connection that reads nothing: %v", err)
	}
}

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

// TestRefusalBuildsNoFilters isn't parallel, because it counts allocations.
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
