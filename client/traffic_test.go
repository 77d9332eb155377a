package client

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/grpc"
)

func TestCalmPublisherFreesItsWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var streams atomic.Int64
		count := grpc.WithChainStreamInterceptor(func(
			ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer,
			o ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			if method == api.Stream_Publish_FullMethodName {
				streams.Add(1)
			}
			return open(ctx, d, c, method, o...)
		})
		var hasNoToken atomic.Bool
		source := func(context.Context) (string, error) {
			if hasNoToken.Load() {
				return "", errors.New("the vault is down")
			}
			return "secret", nil
		}
		c := newCluster(t, 1).dial(t, Options{DialOptions: []grpc.DialOption{count}, TokenSource: source})
		p := must.Get(c.Publisher(PublisherOptions{OnWait: func(w Wait) { t.Errorf("it reports a wait: %v", w) }}))
		publishEachSecond := func(bytes int) {
			for range 22 {
				must.Get(p.Publish(t.Context(), Message{Topic: "a", Payload: make([]byte, bytes)}).Wait(t.Context()))
				time.Sleep(time.Second + time.Millisecond)
			}
		}

		publishEachSecond(100 << 10)
		must.Equal(t, streams.Load(), 1)
		time.Sleep(time.Minute)
		must.Equal(t, streams.Load(), 2)

		publishEachSecond(100 << 10)
		publishEachSecond(10)
		time.Sleep(time.Minute)
		must.Equal(t, streams.Load(), 3)

		publishEachSecond(100 << 10)
		hasNoToken.Store(true)
		time.Sleep(time.Minute)
		publishEachSecond(10)
		must.Equal(t, streams.Load(), 3)
		must.OK(t, p.Close(t.Context()))
	})
}
