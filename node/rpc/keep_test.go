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
	o.From = client.Resume(must.Get(s.Next(ctx)).Position())
	s.Close()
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

// TestRangeUnderTwoPolicies reads ranges of a stream in which one subtree has expired, and another keeps only its last
// messages. A policy must not cause a gap in the subtree of the other.
func TestRangeUnderTwoPolicies(t *testing.T) {
	t.Parallel()
	p := newPast(t, 0, nil)
	p.Publish("x", "logs/a", "prices/a", "prices/b")
	p.expireAll("logs/**")
	p.Publish("x", "logs/a", "prices/a", "c", "prices/a")
	must.Get(p.access.SetRetention(t.Context(),
		&api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "prices/**", KeepLast: 1}}))
	p.Until("seqs 2 and 5 are replaced", func() bool { return must.Get(p.Catalog().Topics("prices/a"))[0].TrimPoint == 6 })

	for _, c := range []struct {
		name, filter string
		until        uint64
		want         []uint64
		wantReplaced []string
	}{
		{"the last replaced message is in the range", "**", 6, []uint64{3, 4, 6}, []string{"prices/a"}},
		{"it is at the end", "**", 5, []uint64{3, 4}, []string{"prices/a"}},
		{"it is after the end", "**", 4, []uint64{3, 4}, []string{"prices/**"}},
		{"it is in another topic", "prices/b", 4, []uint64{3}, nil},
	} {
		var replaced []string
		s := must.Get(p.c.Subscribe(t.Context(), client.SubscribeOptions{
			Filters: []string{c.filter}, From: client.AfterSeq(1), Until: client.AtSeq(c.until),
			OnReplaced: func(g client.Gap) { replaced = append(replaced, g.Filter) },
		}))
		var r result
		r.collect(s.Messages(t.Context()))

		if r.err != nil || !slices.Equal(r.seqs, c.want) || !slices.Equal(replaced, c.wantReplaced) {
			t.Errorf("%s: got %v, replaced %q and the error %v, want %v and replaced %q",
				c.name, r.seqs, replaced, r.err, c.want, c.wantReplaced)
		}
	}
}
