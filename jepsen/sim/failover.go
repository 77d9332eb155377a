package sim

import (
	"context"

	"chorale/api"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// interruptValues is an interceptor that breaks some subscription streams while they deliver the last message of
// each topic (see client.Latest), so that the client fails over. This phase takes only milliseconds, so other
// faults rarely hit it.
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

func (s *interrupted) RecvMsg(m any) error {
	if s.broken {
		s.c.saw("a reader failed over among latest values")
		return status.Error(codes.Unavailable, "the simulation has interrupted the stream")
	}
	err := s.ClientStream.RecvMsg(m)
	if f, ok := m.(*api.Frame); ok && err == nil {
		s.latest = max(s.latest, f.Opened.GetLatestSeq())
		s.broken = f.Records != nil && f.ScannedSeq < s.latest && f.ScannedSeq%8 == 0
	}
	return err
}
