package rpc

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/admission/budget"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func TestRequestOfUnauthenticatedCallerIsNotRead(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	ctx := r.with(&api.TokenSecret{Secret: "wrong"})
	streams := map[string]grpc.ClientStream{}
	for owner, info := range r.server.GetServiceInfo() {
		for _, m := range info.Methods {
			if name := "/" + owner + "/" + m.Name; !isPublic(name) {
				streams[name] = must.Get(r.conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, name))
			}
		}
	}
	for name, stream := range streams { // none of them has sent its request
		if err := stream.RecvMsg(&api.GetStatusRequest{}); !strings.Contains(fmt.Sprint(err), "the token") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestLimitsApplyBeforeDecoding(t *testing.T) {
	t.Parallel()
	c := api.NewMessagesClient(newRig(t, true).conn)
	m := &api.Message{Topic: "a", Payload: make([]byte, 2*maxTextBytes)}
	q := &api.SendRequest{Messages: []*api.Message{m}}
	must.Get(c.Send(t.Context(), q))

	repeat := func(fields *api.Message, n int) []byte { return bytes.Repeat(must.Get(proto.Marshal(fields)), n) }
	for want, fields := range map[string][]byte{
		"list entries in headers": repeat(&api.Message{Headers: []*api.Header{{Key: "k"}}}, maxHeaders+1),
		"list entries in filters": repeat(&api.Message{Unchanged: &api.Unchanged{Filters: make([]string, 20_000)}}, 2),
		"empty entry":             repeat(&api.Message{Headers: []*api.Header{{}}}, 1),
		"each field once":         repeat(&api.Message{Topic: "a"}, 100),
		"too large":               repeat(&api.Message{Topic: strings.Repeat("a", maxTextBytes+1)}, 1),
		"proto3":                  {0x7b, 0x7c}, // an empty group
	} {
		m.ProtoReflect().SetUnknown(fields)
		_, err := c.Send(t.Context(), q)
		if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestRequestsOfEndUsersAreSmall(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	backend := r.token(t.Context(), "app", &api.Rights{Subscribe: []string{"a/**"}})
	issued := must.Get(r.access.IssueUserToken(backend,
		&api.IssueUserTokenRequest{User: "eve", Subscribe: []string{"a/**"}}))
	user := r.with(&api.TokenSecret{Secret: issued.Token})

	read := func(ctx context.Context, filters int) error {
		q := &api.SubscribeRequest{Filters: slices.Repeat([]string{"a/" + strings.Repeat("x", 98)}, filters), UntilTip: true}
		_, err := must.Get(api.NewMessagesClient(r.conn).Read(ctx, q)).Recv()
		return err
	}
	must.OK(t, read(backend, 2000))
	must.OK(t, read(user, 1000))
	if err := read(user, 2000); status.Code(err) != codes.InvalidArgument {
		t.Errorf("got %v", err)
	}
}

func TestHealthChecksAreLimited(t *testing.T) {
	t.Parallel()
	r, q := newRig(t, false), &grpc_health_v1.HealthCheckRequest{}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for range budget.MaxPublicCalls {
		must.Get(must.Get(r.health.Watch(ctx, q)).Recv())
	}
	if _, err := r.health.Check(ctx, q); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("one check too many: %v", err)
	}
	cancel()
	r.Until("the checks have ended", func() bool { _, err := r.health.Check(t.Context(), q); return err == nil })
	large := metadata.AppendToOutgoingContext(t.Context(), "x", strings.Repeat("x", maxMetadataBytes))
	if _, err := r.health.Check(large, q); status.Code(err) != codes.Internal {
		t.Errorf("large metadata: %v", err)
	}
}
