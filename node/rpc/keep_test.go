package rpc

import (
	"context"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// spiedStream passes each request to a function.
type spiedStream struct {
	grpc.ClientStream
	spy func(*api.SubscribeRequest)
}

func (s spiedStream) SendMsg(m any) error {
	s.spy(m.(*api.SubscribeRequest))
	return s.ClientStream.SendMsg(m)
}

// TestKeepLastAcrossReconnects stops reading in the middle of a gap. The report must still cover the whole gap, and a
// node that doesn't know about the gap must refuse to continue.
func TestKeepLastAcrossReconnects(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", minBatchBytes), "a", "b", "b", "b", "b", "b", "b", "a", "a")
	must.Get(r.access.SetRetention(t.Context(),
		&api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "a", KeepLast: 1}}))
	r.Until("messages are deleted", func() bool { return must.Get(r.Catalog().Topics("a"))[0].TrimPoint == 9 })

	versions := make(chan uint64, 100)
	cut := func(
		ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := open(ctx, d, c, method, o...)
		return spiedStream{&brittleStream{ClientStream: s, onCut: func() {}}, func(q *api.SubscribeRequest) {
			versions <- q.StartPosition().TrimVersion
		}}, err
	}
	c := must.Get(client.Dial([]string{r.conn.Target()}, client.Options{
		Nodes: client.GivenOnly, ConnectTimeout: -1, DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(cut)},
	}))
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	var gaps []client.Gap
	o := client.SubscribeOptions{
		Filters: []string{"a", "b"}, From: client.AfterSeq(0), Until: client.AtTip(), BatchBytes: minBatchBytes,
		OnReplaced: func(e client.Gap) { gaps = append(gaps, e) },
	}
	s := must.Get(c.Subscribe(ctx, o))
	must.Get(s.Next(ctx))
	must.Get(s.Next(ctx))
	s.Close()
	o.From = client.Resume(s.Position())
	for m, err := range must.Get(c.Subscribe(ctx, o)).Messages(ctx) {
		must.Get(m, err)
	}
	want := []client.Gap{{Filter: "a", Last: 8, Cause: client.CauseReplaced, Certain: true}}
	if !slices.Equal(gaps, want) {
		t.Errorf("got gaps %v, want %v", gaps, want)
	}
	for <-versions; len(versions) > 0; {
		if <-versions == 0 {
			t.Error("a later request has no trim version")
		}
	}
	ahead := &api.SubscribeRequest{Filters: o.Filters, UntilTip: true, TrimVersion: 100}
	if _, err := must.Get(r.client.Subscribe(ctx, ahead)).Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("a node that is behind: got %v", err)
	}
}
