package rpc

import (
	"errors"
	"io"
	"net"
	"testing"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// TestMessages uses nothing but generated code. The tests of package web cover the details of the service.
func TestMessages(t *testing.T) {
	r, ctx := newRig(t, true), t.Context()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go r.server.Serve(l)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c := api.NewMessagesClient(conn)
	sent, err := c.Send(ctx, &api.SendRequest{
		Messages: []*api.Message{{Topic: "a", Text: "x"}, {Topic: "a", Payload: []byte("y")}},
	})
	if err != nil || len(sent.Acks) != 2 || sent.Acks[1].Seq != 2 {
		t.Fatal(sent, err)
	}
	if m, err := c.Get(ctx, &api.GetRequest{Topic: "a", Text: true}); err != nil || m.Text != "y" ||
		m.Prev != 1 {
		t.Error(m, err)
	}
	stream, err := c.Read(ctx, &api.SubscribeRequest{Filters: []string{"a"}, UntilTip: true})
	var got []byte
	for err == nil {
		var response *api.ReadResponse
		response, err = stream.Recv()
		for _, m := range response.GetMessages() {
			got = append(got, m.Payload...)
		}
	}
	if !errors.Is(err, io.EOF) || string(got) != "xy" {
		t.Errorf("read %q: %v", got, err)
	}
}
