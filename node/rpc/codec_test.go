package rpc

import (
	"bytes"
	"context"
	"fmt"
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

func TestLongListIsNotDecoded(t *testing.T) {
	t.Parallel()
	c := api.NewMessagesClient(newRig(t, true).conn)
	m := &api.Message{Topic: "a", Payload: make([]byte, maxListEntries)}
	q := &api.SendRequest{Messages: []*api.Message{m}}
	must.Get(c.Send(t.Context(), q))
	m.ProtoReflect().SetUnknown(bytes.Repeat([]byte{0x12, 0}, maxListEntries)) // empty headers
	if _, err := c.Send(t.Context(), q); !strings.Contains(fmt.Sprint(err), "list entries") {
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
