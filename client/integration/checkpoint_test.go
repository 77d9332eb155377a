package integration

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/checkpoint"
	"chorale/internal/must"
	"chorale/node/choraletest"

	"google.golang.org/grpc"
)

// oldNode passes subscriptions on to a real node, and lacks GetCheckpoint.
type oldNode struct {
	api.UnimplementedStreamServer
	real api.StreamClient
}

func (n oldNode) Subscribe(q *api.SubscribeRequest, out grpc.ServerStreamingServer[api.SubscribeResponse]) error {
	in, err := n.real.Subscribe(out.Context(), q)
	for err == nil {
		var r *api.SubscribeResponse
		if r, err = in.Recv(); err == nil {
			err = out.Send(r)
		}
	}
	if err == io.EOF {
		return nil
	}
	return err
}

func TestAnOldClusterIsNoOutage(t *testing.T) {
	listener := must.Get(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer(api.ServerOptions()...)
	api.RegisterStreamServer(server, oldNode{real: api.NewStreamClient(choraletest.Start(t).Client().Conn())})
	go server.Serve(listener)
	defer server.Stop()

	c := must.Get(client.Dial([]string{listener.Addr().String()}, client.Options{}))
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	if _, err := checkpoint.Read(ctx, c, "mirrors/shop", nil); !errors.Is(err, client.ErrRefused) {
		t.Errorf("got %v after %d retries", err, c.Stats().Retries)
	}
}
