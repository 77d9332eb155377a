package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/wait"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
)

// loadNode answers each load with the version that it names. A request takes as long as its slowest topic says.
type loadNode struct {
	api.UnimplementedMessagesServer
	requests, open atomic.Int64
	old            atomic.Bool // it lacks LoadMany, and counts the attempts in requests
}

func (n *loadNode) Load(_ context.Context, q *api.LoadRequest) (*api.LoadResponse, error) {
	if !n.old.Load() {
		return nil, status.Error(codes.Internal, "the load should have shared a request")
	}
	return &api.LoadResponse{Version: q.AfterVersion}, nil
}

func (n *loadNode) LoadMany(s grpc.BidiStreamingServer[api.LoadManyRequest, api.LoadManyResponse]) error {
	if n.old.Load() {
		n.requests.Add(1)
		return n.UnimplementedMessagesServer.LoadMany(s)
	}

	n.open.Add(1)
	defer n.open.Add(-1)
	for {
		q, err := s.Recv()
		if err != nil {
			return err
		}
		n.requests.Add(1)

		var response api.LoadManyResponse
		var delay time.Duration
		for _, load := range q.Loads {
			d, _ := time.ParseDuration(load.Topic)
			delay = max(delay, d)
			response.Results = append(response.Results, &api.LoadResult{Version: load.AfterVersion})
		}
		wait.Sleep(s.Context(), delay)
		if err := s.Send(&response); err != nil || q.Loads[0].Topic == "last" {
			return status.Error(codes.Unavailable, "the stream has ended")
		}
	}
}

// withLoadNode runs a test in virtual time, with a client that doesn't retry.
func withLoadNode(t *testing.T, test func(*testing.T, *loadNode, *Client)) {
	synctest.Test(t, func(t *testing.T) {
		n, listener, server := new(loadNode), bufconn.Listen(1<<20), grpc.NewServer(api.ServerOptions()...)
		api.RegisterMessagesServer(server, n)
		go server.Serve(listener)
		defer server.Stop()

		dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return listener.DialContext(ctx)
		})
		o := Options{Nodes: GivenOnly, GiveUpAfter: -1, DialOptions: []grpc.DialOption{dialer}}
		c := must.Get(Dial([]string{"n:1"}, o))
		defer c.Close()
		test(t, n, c)
	})
}

// loadTaking makes a load that takes the node so long, and returns how long it has taken the caller.
func loadTaking(ctx context.Context, c *Client, d time.Duration, version uint64) (time.Duration, error) {
	began := time.Now()
	e, err := c.Load(ctx, d.String(), LoadOptions{After: version})
	if err == nil && e.Version != version {
		err = fmt.Errorf("got the result for %d, want that for %d", e.Version, version)
	}
	return time.Since(began), err
}

func TestLoadsShareRequests(t *testing.T) {
	withLoadNode(t, func(t *testing.T, n *loadNode, c *Client) {
		const count, roundTrip = 1000, 100 * time.Millisecond
		var loads sync.WaitGroup
		for i := range uint64(count) {
			loads.Go(func() {
				if took, err := loadTaking(t.Context(), c, roundTrip, i); err != nil || took > roundTrip+requestDelay {
					t.Errorf("load %d: got %v after %v, want no wait for an earlier request", i, err, took)
				}
			})
			time.Sleep(requestDelay / 50)
		}
		loads.Wait()
		if got := n.requests.Load(); got > count/20 {
			t.Errorf("%d loads have made %d requests", count, got)
		}

		time.Sleep(streamLifetime)
		synctest.Wait()
		must.Equal(t, n.open.Load(), 0)
	})
}

// TestDeadlineEndsOnlyItsLoad has every other caller give up, including the first one, which has a request of its own.
func TestDeadlineEndsOnlyItsLoad(t *testing.T) {
	withLoadNode(t, func(t *testing.T, _ *loadNode, c *Client) {
		const deadline = 50 * time.Millisecond
		var loads sync.WaitGroup
		for i := range uint64(20) {
			loads.Go(func() {
				ctx, want := t.Context(), error(nil)
				if i%2 == 0 {
					limited, cancel := context.WithTimeout(ctx, deadline)
					defer cancel()
					ctx, want = limited, context.DeadlineExceeded
				}
				took, err := loadTaking(ctx, c, time.Second, i)
				if !errors.Is(err, want) || (want != nil && took != deadline) {
					t.Errorf("load %d: got %v after %v, want %v", i, err, took, want)
				}
			})
			synctest.Wait()
		}
		loads.Wait()
	})
}

func TestEndOfIdleStreamFailsNoLoad(t *testing.T) {
	withLoadNode(t, func(t *testing.T, _ *loadNode, c *Client) {
		for range 3 {
			must.Get(c.Load(t.Context(), "last", LoadOptions{}))
			synctest.Wait()
		}
	})
}

func TestLoadsDuringAnUpgrade(t *testing.T) {
	withLoadNode(t, func(t *testing.T, n *loadNode, c *Client) {
		n.old.Store(true)
		for i := range uint64(10) {
			must.Get(loadTaking(t.Context(), c, 0, i))
		}
		must.Equal(t, n.requests.Load(), 1)

		n.old.Store(false)
		time.Sleep(unsharedFor)
		must.Get(loadTaking(t.Context(), c, 0, 1))
	})
}
