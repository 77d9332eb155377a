package rpc

import (
	"context"
	"errors"
	"fmt"
	"regexp"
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

// brittleStream fails after its first frame with messages.
type brittleStream struct {
	grpc.ClientStream
	used  bool
	onCut func()
}

func (s *brittleStream) RecvMsg(m any) error {
	if s.used {
		s.onCut()
		return status.Error(codes.Unavailable, "cut")
	}
	err := s.ClientStream.RecvMsg(m)
	s.used = len(m.(*api.Frame).RecordBytes()) > 0
	return err
}

// TestLatestAcrossReconnects changes all topics during each reconnect. The client must still get the original state.
func TestLatestAcrossReconnects(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	change := func() { r.Publish(strings.Repeat("x", minBatchBytes), "a/1", "a/2", "b", "a/3") }
	secret := must.Get(r.access.CreateToken(t.Context(), &api.CreateTokenRequest{
		Name: "a", Rights: &api.Rights{Subscribe: []string{"a/**"}},
	}))
	change()
	change()
	end := r.State().End()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	cut := func(
		ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s, err := open(ctx, d, c, method, o...)
		return &brittleStream{ClientStream: s, onCut: change}, err
	}
	c := must.Get(client.Dial([]string{r.conn.Target()}, client.Options{
		Token:          secret.Secret,
		Nodes:          client.GivenOnly,
		ConnectTimeout: -1,
		DialOptions:    []grpc.DialOption{grpc.WithChainStreamInterceptor(cut)},
	}))
	defer c.Close()
	s := must.Get(c.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{"a/**"}, From: client.Latest(), Until: client.AtTip(), BatchBytes: minBatchBytes,
	}))
	var got []string
	for m, err := range s.Messages(ctx) {
		got = append(got, fmt.Sprint(must.Get(m, err).Topic, " ", end-m.Seq))
	}
	if want := []string{"a/1 3", "a/2 2", "a/3 0"}; !slices.Equal(got, want) || r.State().End() == end {
		t.Errorf("topics and distances from the end: got %q, want %q", got, want)
	}

	if _, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"b"}, From: client.Latest()}); !errors.Is(err,
		client.ErrDenied) {
		t.Errorf("without the right: got %v", err)
	}
	for want, q := range map[string]*api.SubscribeRequest{
		"InvalidArgument.*until_seq": {Start: &api.SubscribeRequest_FromLatest{FromLatest: true}, UntilSeq: 1},
		"OutOfRange.*latest_seq":     {Start: &api.SubscribeRequest_Resume{Resume: &api.ResumePosition{LatestSeq: 1 << 40}}},
	} {
		q.Filters = []string{"a/**"}
		if _, err := must.Get(r.client.Subscribe(r.with(secret),
			q)).Recv(); !regexp.MustCompile(want).MatchString(fmt.Sprint(err)) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
