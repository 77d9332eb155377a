package rpc

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/health/grpc_health_v1"
	grpcstats "google.golang.org/grpc/stats"
	"google.golang.org/grpc/status"
)

// wireBytes is a stats.Handler that counts the bytes of responses as they arrive.
type wireBytes struct{ atomic.Int64 }

func (*wireBytes) TagRPC(ctx context.Context, _ *grpcstats.RPCTagInfo) context.Context   { return ctx }
func (*wireBytes) TagConn(ctx context.Context, _ *grpcstats.ConnTagInfo) context.Context { return ctx }
func (*wireBytes) HandleConn(context.Context, grpcstats.ConnStats)                       {}
func (w *wireBytes) HandleRPC(_ context.Context, s grpcstats.RPCStats) {
	if in, ok := s.(*grpcstats.InPayload); ok {
		w.Add(int64(in.WireLength))
	}
}

func TestCompressedDelivery(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	payload := strings.Repeat("payload ", 10_000)
	wire := new(wireBytes)
	r.Publish(payload, "a", "b", "a")
	counted := []grpc.DialOption{grpc.WithStatsHandler(wire), grpc.WithTransportCredentials(insecure.NewCredentials())}
	conn := must.Get(grpc.NewClient(r.conn.Target(), counted...))
	defer conn.Close()
	c := must.Get(client.Dial([]string{r.conn.Target()}, client.Options{Nodes: client.GivenOnly, DialOptions: counted}))
	defer c.Close()
	readers := map[string]func(compress bool) string{
		"Stream": func(compress bool) (got string) {
			s := must.Get(c.Subscribe(t.Context(), client.SubscribeOptions{Filters: []string{"a"}, Compress: compress}))
			defer s.Close()
			for range 2 {
				got += string(must.Get(s.Next(t.Context())).Payload)
			}
			return got
		},
		"Messages": func(compress bool) (got string) {
			q := &api.SubscribeRequest{Filters: []string{"a"}, UntilTip: true, Compress: compress}
			for stream := must.Get(api.NewMessagesClient(conn).Read(t.Context(), q)); ; {
				response, err := stream.Recv()
				if err == io.EOF {
					return got
				}
				for _, m := range must.Get(response, err).Messages {
					got += string(m.Payload)
				}
			}
		},
	}
	for name, read := range readers {
		for _, compress := range []bool{false, true} {
			wire.Store(0)
			got := read(compress)
			if small := wire.Load() < int64(len(payload)/10); got != payload+payload || small != compress {
				t.Errorf("%s, compress = %v: %d bytes of payload in %d bytes", name, compress, len(got), wire.Load())
			}
		}
	}
}

func TestCompressedRequestIsRefused(t *testing.T) {
	t.Parallel()
	r := newRig(t, false)
	q := &grpc_health_v1.HealthCheckRequest{Service: strings.Repeat("x", 100<<10)}
	_, err := r.health.Check(t.Context(), q, grpc.UseCompressor("gzip"))
	if !strings.Contains(fmt.Sprint(err), "no compressed requests") {
		t.Errorf("got %.200v", err)
	}
}

// otherEncoding lets a client accept an encoding that isn't gzip.
type otherEncoding struct{ encoding.Compressor }

func (otherEncoding) Name() string { return "other" }

func init() { encoding.RegisterCompressor(otherEncoding{}) }

func TestCompressNeedsGzip(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	q := &api.SubscribeRequest{Filters: []string{"a"}, Compress: true}
	_, err := must.Get(r.client.Subscribe(t.Context(), q, experimental.AcceptCompressors("other"))).Recv()
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("got %v", err)
	}
}
