package main

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/cmd/internal/cli"
	"chorale/internal/must"
	"chorale/internal/wait"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"
)

func TestLocalHistoryNeedsAUnit(t *testing.T) {
	for s, want := range map[string]localHistory{
		"all": {}, "1KiB": {Bytes: 1024}, "30m": {Age: 30 * time.Minute}, "1d": {Age: 24 * time.Hour},
	} {
		var got localHistory
		if err := got.Set(s); err != nil || got != want {
			t.Errorf("%s: got %+v and %v, want %+v", s, got, err, want)
		}
	}
	for _, s := range []string{"30", "0", "0B", "", "5G", "-1d"} {
		if err := new(localHistory).Set(s); err == nil {
			t.Errorf("%q was accepted", s)
		}
	}
}

func TestStatusWarnsOfDifferentObjectStores(t *testing.T) {
	node := func(id, url string) cli.NodeStatus {
		return cli.NodeStatus{Status: &api.GetStatusResponse{NodeId: id, ObjectStore: &api.ObjectStoreStatus{Url: url}}}
	}
	for second, want := range map[string]string{
		"s3://x": "object store\ts3://x\n", "s3://y": "same store\n\ta: s3://x\n\tb: s3://y\n\tc: s3://x\n",
	} {
		var out strings.Builder
		printObjectStore(&out, []cli.NodeStatus{node("a", "s3://x"), node("b", second), {}, node("c", "s3://x")})
		if !strings.Contains(out.String(), want) {
			t.Errorf("got %q, want it to contain %q", &out, want)
		}
	}
}

// slowLister is a node that lists one object per second, for two minutes.
type slowLister struct {
	api.UnimplementedAdminServer
	api.UnimplementedStreamServer
	begin time.Time
}

func (slowLister) CheckObjects(ctx context.Context, _ *api.CheckObjectsRequest) (*api.CheckObjectsResponse, error) {
	wait.Sleep(ctx, 2*time.Minute)
	return &api.CheckObjectsResponse{}, ctx.Err()
}

func (n slowLister) GetStatus(context.Context, *api.GetStatusRequest) (*api.GetStatusResponse, error) {
	listed := uint64(time.Since(n.begin).Seconds())
	return &api.GetStatusResponse{LeaderId: "n1", ObjectStore: &api.ObjectStoreStatus{ListedObjects: listed}}, nil
}

func TestObjectsWaitsForALongListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		listener, server, node := bufconn.Listen(1<<16), grpc.NewServer(), slowLister{begin: time.Now()}
		api.RegisterAdminServer(server, node)
		api.RegisterStreamServer(server, node)
		go server.Serve(listener)
		defer server.Stop()

		dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return listener.DialContext(ctx)
		})
		options := client.Options{Nodes: client.GivenOnly, GiveUpAfter: -1, DialOptions: []grpc.DialOption{dialer}}
		c := must.Get(client.Dial([]string{"127.0.0.1:1"}, options))
		defer c.Close()

		var stderr strings.Builder
		cmd := &cobra.Command{}
		cmd.SetContext(t.Context())
		cmd.SetErr(&stderr)

		_, err := checkObjects(cmd, c, &api.CheckObjectsRequest{})
		if err != nil || !strings.Contains(stderr.String(), "100 objects listed so far") {
			t.Errorf("got %v after this output:\n%s", err, &stderr)
		}
	})
}
