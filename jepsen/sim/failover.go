package sim

import (
	"context"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// interruptValues is an interceptor that breaks some subscription streams while they deliver the last message of
// each topic (see client.Latest), so that the client fails over. This phase takes only milliseconds, so other
// faults rarely hit it. It also lowers the limit on the topics of a subscription.
func (c *cluster) interruptValues(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	o ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, o...)
	if err != nil || method != api.Stream_Subscribe_FullMethodName {
		return stream, err
	}
	return &interrupted{ClientStream: stream, c: c}, nil
}

type interrupted struct {
	grpc.ClientStream
	c      *cluster
	latest uint64 // from the first frame
	broken bool   // the next read fails
}

// SendMsg makes the subscriptions with small batches drop their topics all the time, as they would among millions.
// Dropping a topic only frees what the subscription remembers about it. Its messages must still arrive.
func (s *interrupted) SendMsg(m any) error {
	if q, ok := m.(*api.SubscribeRequest); ok && q.MaxBatchBytes > 0 {
		q = proto.CloneOf(q)
		q.MaxTopics = max(q.MaxBatchBytes/(4<<10), 1)
		m = q
	}
	return s.ClientStream.SendMsg(m)
}

func (s *interrupted) RecvMsg(m any) error {
	if s.broken {
		s.c.saw("a reader failed over among latest values")
		return status.Error(codes.Unavailable, "the simulation has interrupted the stream")
	}

	err := s.ClientStream.RecvMsg(m)
	if f, ok := m.(*api.Frame); ok && err == nil {
		// The values lie at or before s.latest. Break after about one in eight of their frames, so that the reader still
		// makes progress.
		s.latest = max(s.latest, f.Opened.GetLatestSeq())
		s.broken = f.HasMessages() && f.ScannedSeq < s.latest && f.ScannedSeq%8 == 0
	}
	return err
}
