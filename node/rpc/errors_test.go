package rpc

import (
	"context"
	"reflect"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/service"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	reflection "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
)

// TestErrorsSurviveForwarding checks that a node gets the same error that the leader's service has returned.
func TestErrorsSurviveForwarding(t *testing.T) {
	for kind := range statusCodes {
		for _, sent := range []*service.Error{
			{Kind: kind, Message: "text"},
			{Kind: kind, Reason: "WHY", Message: "text", Details: map[string]string{"nodes": "b=b:1", "limit": "7"}},
		} {
			if got := fromStatus(toStatus(sent)); !reflect.DeepEqual(got, sent) {
				t.Errorf("got %#v, want %#v", got, sent)
			}
		}
	}
}

// TestFormerLeaderIsAskedAgain checks that the refusal of a node that no longer leads is recognized across gRPC.
func TestFormerLeaderIsAskedAgain(t *testing.T) {
	t.Parallel()
	former := newRig(t, false)
	refusals := 0
	_, follower, _ := startPair(t, func(ctx context.Context, _ raft.ServerID, method string, q, answer any) error {
		if refusals == 2 {
			return nil
		}
		refusals++
		return former.conn.Invoke(metadata.AppendToOutgoingContext(ctx, api.ForwardedKey, "1"), method, q, answer)
	})
	if _, err := follower.access.GetRetention(t.Context(), &api.GetRetentionRequest{}); err != nil {
		t.Error(err)
	}
}

func TestMalformedOnBehalfGrantsNothing(t *testing.T) {
	t.Parallel()
	ctx := metadata.AppendToOutgoingContext(t.Context(), onBehalfKey, "x")
	_, err := newRig(t, true).client.GetStatus(ctx, &api.GetStatusRequest{})
	if status.Code(err) != codes.Unauthenticated {
		t.Errorf("got %v", err)
	}
}

func TestReflectionNeedsAToken(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	wrong := r.with(&api.TokenSecret{Secret: "wrong"})
	valid := r.token(t.Context(), "none", &api.Rights{})
	for ctx, want := range map[context.Context]codes.Code{wrong: codes.Unauthenticated, valid: codes.OK} {
		stream := must.Get(reflection.NewServerReflectionClient(r.conn).ServerReflectionInfo(ctx))
		q := &reflection.ServerReflectionRequest{MessageRequest: &reflection.ServerReflectionRequest_ListServices{}}
		_ = stream.Send(q) // Recv returns the error
		if _, err := stream.Recv(); status.Code(err) != want {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}
