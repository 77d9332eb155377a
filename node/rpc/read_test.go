package rpc

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"testing"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/verify"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// TestMessages uses nothing but generated code. The tests of package web cover the details of the service.
func TestMessages(t *testing.T) {
	r, ctx := newRig(t, true), t.Context()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go r.server.GRPC().Serve(l)
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c := api.NewMessagesClient(conn)
	sent, err := c.Send(ctx, &api.SendRequest{Messages: []*api.Message{{Topic: "a", Text: "x"}, {Topic: "a", Payload: []byte("y")}}})
	if err != nil || len(sent.Acks) != 2 || sent.Acks[1].Seq != 2 {
		t.Fatal(sent, err)
	}
	if m, err := c.GetLatest(ctx, &api.GetLatestRequest{Topic: "a", Text: true}); err != nil || m.Text != "y" || m.Prev != 1 {
		t.Error(m, err)
	}
	stream, err := c.Read(ctx, &api.ReadRequest{Filters: []string{"a"}, UntilTip: true})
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

func TestLocalCallsAreIntercepted(t *testing.T) {
	s := newRig(t, true).server
	ctx := metadata.NewIncomingContext(t.Context(), metadata.Pairs(api.ClusterKey, "other"))
	for i, err := range []error{
		s.Precheck(ctx, api.Messages_Send_FullMethodName, &api.SendRequest{}),
		s.Call(ctx, api.Messages_Send_FullMethodName, &api.SendRequest{}, nil),
		s.Call(ctx, api.Messages_Read_FullMethodName, &api.ReadRequest{}, nil),
	} {
		if api.Reason(err) != "OTHER_CLUSTER" {
			t.Errorf("call %d: %v", i, err)
		}
	}
}

// If the gaps of a frame need several responses, only the last one moves the position.
func TestManyGaps(t *testing.T) {
	const n = gapsPerResponse + 1
	f := &api.Frame{ScannedSeq: n, TipSeq: n, DeletedAsOf: n, TrimPoints: []*api.TrimPoint{{Filter: "**", Seq: n + 1}}}
	for id := range uint32(n) {
		f.Topics = append(f.Topics, &api.TopicName{Id: id, Name: fmt.Sprint(id)})
		f.Deleted = append(f.Deleted, &api.DeletedTopic{TopicId: id, LastSeq: uint64(id + 1)})
	}
	all, _ := topic.ParseFilters("**")
	var got string
	r := reader{verifier: verify.New(all, 0, math.MaxUint64), send: func(r *api.ReadResponse) error {
		got += fmt.Sprintln(len(r.Trimmed), len(r.Expired), r.ScannedSeq)
		return nil
	}}
	if err := r.decode(f); err != nil || got != "1 500 0\n0 1 501\n" {
		t.Error(got, err)
	}
}
