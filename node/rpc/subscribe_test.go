package rpc

import (
	"fmt"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// TestBatchBytes checks that a response has at most as many bytes of messages as requested, except for a single larger
// message.
func TestBatchBytes(t *testing.T) {
	r := newRig(t, true)
	for range 200 {
		r.Publish(strings.Repeat("x", 3000), "a", "a")
	}
	r.Publish(strings.Repeat("x", 9000), "a")
	for asked, want := range map[uint32]int{
		0: defaultBatchBytes, 1: minBatchBytes, 20_000: 20_000, 1 << 30: maxBatchBytes,
	} {
		stream, err := r.client.Subscribe(t.Context(), &api.SubscribeRequest{
			Filters: []string{"a"}, UntilTip: true, MaxBatchBytes: asked,
		})
		if err != nil {
			t.Fatal(err)
		}
		largest := 0
		for {
			m, err := stream.Recv()
			if err != nil {
				break
			}
			if n := len(m.Records); n < 9000 || n > 9100 { // not the single larger message
				largest = max(largest, n)
			}
		}
		if largest > want || largest < min(want, 600_000)/2 {
			t.Errorf("requested %d bytes: the largest response has %d, want %d", asked, largest, want)
		}
	}
}

// TestLongNames reads small messages with long topic names. Their names don't fit into one gRPC message, although the
// messages do.
func TestLongNames(t *testing.T) {
	r := newRig(t, true)
	const topics, piece = 36_000, 600
	for n := range topics / piece {
		var names []string
		for i := range piece {
			name := fmt.Sprintf("a/b/%d/", n*piece+i)
			names = append(names, name+strings.Repeat("x", topic.MaxBytes-len(name)))
		}
		r.Publish("", names...)
	}
	g, err := r.drain(&api.SubscribeRequest{Filters: []string{"**"}, UntilTip: true, MaxBatchBytes: maxBatchBytes})
	if err != nil || len(g.lines) != topics || g.last != topics {
		t.Errorf("got %d messages of %d, up to %d: %v", len(g.lines), topics, g.last, err)
	}
}

// TestOtherCluster makes calls with the ID of this cluster and of another one.
func TestOtherCluster(t *testing.T) {
	r := newRig(t, true)
	for id, want := range map[string]codes.Code{
		fmt.Sprintf("%x", r.State().Cluster()): codes.OK, "0123": codes.FailedPrecondition,
	} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), api.ClusterKey, id)
		_, err := r.access.GetRetention(ctx, &api.GetRetentionRequest{})
		if got := status.Code(err); got != want {
			t.Errorf("retention, cluster %q: %v", id, err)
		}
		s, err := r.client.Publish(ctx)
		if err != nil {
			t.Fatal(err)
		}
		_ = s.Send(&api.PublishRequest{Id: 1, Batch: servicetest.Batch("x", "a")}) // Recv returns the error
		if _, err = s.Recv(); status.Code(err) != want {
			t.Errorf("publish, cluster %q: %v", id, err)
		}
	}
}
