package admin

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

var ctx = context.Background()

// fakeAdmin returns an Admin whose two nodes pass all calls to one handler.
func fakeAdmin(t *testing.T, handle func(request any) (any, error)) *Admin {
	t.Helper()
	intercept := func(_ context.Context, q any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		return handle(q)
	}
	var addresses []string
	for range 2 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		s := grpc.NewServer(grpc.UnaryInterceptor(intercept))
		api.RegisterAdminServer(s, api.UnimplementedAdminServer{})
		go s.Serve(l)
		t.Cleanup(s.Stop)
		addresses = append(addresses, l.Addr().String())
	}
	c, err := client.Dial(addresses, client.Options{Nodes: client.GivenOnly, GiveUpAfter: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return New(c)
}

func errorOf[T any](_ T, err error) error { return err }

// TestLostAnswers checks which changes the client repeats if a connection breaks during the call.
func TestLostAnswers(t *testing.T) {
	var calls atomic.Int32
	a := fakeAdmin(t, func(q any) (any, error) {
		if _, reads := q.(*api.GetRetentionRequest); reads {
			return &api.GetRetentionResponse{}, nil
		}
		calls.Add(1)
		return nil, status.Error(codes.Unavailable, "error reading from server: EOF")
	})
	for name, c := range map[string]struct {
		call     func() error
		repeated bool
	}{
		"CreateToken":        {func() error { return errorOf(a.CreateToken(ctx, "x", TokenOptions{})) }, false},
		"RenewToken":         {func() error { return errorOf(a.RenewToken(ctx, "x", Renewal{})) }, false},
		"RotateToken":        {func() error { return errorOf(a.RotateToken(ctx, "x")) }, false},
		"RevokeToken":        {func() error { return errorOf(a.RevokeToken(ctx, "x")) }, false},
		"ChangeMember":       {func() error { return a.ChangeMember(ctx, "n1", RemoveMember) }, false},
		"TransferLeadership": {func() error { return errorOf(a.TransferLeadership(ctx, "")) }, false},
		"SetRetention":       {func() error { return errorOf(a.SetRetention(ctx, RetentionPolicy{})) }, true},
		"SetQuota":           {func() error { return errorOf(a.SetQuota(ctx, Quota{Default: true})) }, true},
		"ChangeSettings":     {func() error { return errorOf(a.ChangeSettings(ctx, Settings{})) }, true},
		"Init":               {func() error { return errorOf(a.Init(ctx, 1)) }, true},
		"Drain":              {func() error { return errorOf(a.Drain(ctx, "n1")) }, true},
	} {
		wantCalls, wantErr := int32(1), client.ErrUncertain
		if c.repeated {
			wantCalls, wantErr = 2, client.ErrUnavailable
		}
		calls.Store(0)
		if err := c.call(); !errors.Is(err, wantErr) || calls.Load() != wantCalls {
			t.Errorf("%s: %d calls and %v, want %d and %v", name, calls.Load(), err, wantCalls, wantErr)
		}
	}
}

// TestRetriesShareChangeID checks that the cluster can tell a retry from a new change.
func TestRetriesShareChangeID(t *testing.T) {
	ids := make(chan string, 4)
	a := fakeAdmin(t, func(q any) (any, error) {
		if _, reads := q.(*api.GetRetentionRequest); reads {
			return &api.GetRetentionResponse{}, nil
		}
		ids <- q.(*api.SetRetentionRequest).ChangeId
		return nil, status.Error(codes.Unavailable, "error reading from server: EOF")
	})
	for range 2 {
		_, _ = a.SetRetention(ctx, RetentionPolicy{Filter: "a/**", MaxAge: time.Hour}) // fails at both nodes
	}
	if len(ids) != 4 {
		t.Fatalf("%d attempts, want 4", len(ids))
	}
	if first, retry, second := <-ids, <-ids, <-ids; first == "" || retry != first || second == first {
		t.Errorf("the IDs of a change, its retry and the next change are %q, %q and %q", first, retry, second)
	}
}

// TestRetentionVersion checks that a change has the version that the client has just read, also after a conflict.
func TestRetentionVersion(t *testing.T) {
	var version atomic.Uint64
	a := fakeAdmin(t, func(q any) (any, error) {
		switch set, changes := q.(*api.SetRetentionRequest); {
		case !changes:
			return &api.GetRetentionResponse{Version: version.Add(1)}, nil
		case set.Version == 1:
			return nil, api.Error(codes.FailedPrecondition, api.ReasonPolicyChanged, "changed", nil)
		}
		return &api.SetRetentionResponse{}, nil
	})
	if _, err := a.SetRetention(ctx, RetentionPolicy{Filter: "a"}); err != nil || version.Load() != 2 {
		t.Errorf("got %v after %d reads, want success after 2", err, version.Load())
	}
}

func TestQuotaLimits(t *testing.T) {
	requests := make(chan *api.Quota, 1)
	a := fakeAdmin(t, func(q any) (any, error) {
		requests <- q.(*api.Quota)
		return &api.SetQuotaResponse{}, nil
	})
	if _, err := a.SetQuota(ctx, Quota{Token: "x", BytesPerSecond: 5, StoredBytes: NoLimit}); err != nil {
		t.Fatal(err)
	}
	want := &api.Quota{Token: "x", BytesPerSecond: 5, Remove: []string{"stored_bytes"}}
	if got := <-requests; !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestMemberChanges checks the names of changes, which are those of the protocol in lower case.
func TestMemberChanges(t *testing.T) {
	changes := make(chan api.ChangeMemberRequest_Change, 1)
	a := fakeAdmin(t, func(q any) (any, error) {
		changes <- q.(*api.ChangeMemberRequest).Change
		return &api.ChangeMemberResponse{}, nil
	})
	for change, want := range map[MemberChange]api.ChangeMemberRequest_Change{
		PromoteMember:     api.ChangeMemberRequest_PROMOTE,
		DemoteMember:      api.ChangeMemberRequest_DEMOTE,
		RemoveMember:      api.ChangeMemberRequest_REMOVE,
		ForceRemoveMember: api.ChangeMemberRequest_FORCE_REMOVE,
	} {
		if err := a.ChangeMember(ctx, "n1", change); err != nil {
			t.Fatal(err)
		}
		if got := <-changes; got != want {
			t.Errorf("%s became %v", change, got)
		}
	}
}
