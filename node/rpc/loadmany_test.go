package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/internal/must"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

type loadStream = grpc.BidiStreamingClient[api.LoadManyRequest, api.LoadManyResponse]

// loadAll makes one request, and describes each result. If the stream has ended, it returns the code of that.
func loadAll(stream loadStream, loads ...*api.TopicLoad) string {
	_ = stream.Send(&api.LoadManyRequest{Loads: loads}) // Recv returns the error
	response, err := stream.Recv()
	if err != nil {
		return "ended: " + status.Code(err).String()
	}

	var results []string
	for _, r := range response.Results {
		switch {
		case r.NeedsOwnCall:
			results = append(results, "own call")
		case r.Error != nil:
			results = append(results, status.Code(r.Error.Err()).String())
		case r.More:
			results = append(results, fmt.Sprint("more after ", r.Version))
		default:
			results = append(results, fmt.Sprint("version ", r.Version))
		}
	}
	return strings.Join(results, ", ")
}

func (r *rig) openLoads(ctx context.Context) loadStream {
	return must.Get(api.NewMessagesClient(r.conn).LoadMany(ctx))
}

func TestEachLoadHasItsOwnResult(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("x", "shop/a", "secret", "shop/slow/a")
	r.Publish(strings.Repeat("x", 300<<10), "shop/large", "shop/slow/large")
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Subtree: "shop/slow/**", ReadBytesPerSecond: 100}))
	stream := r.openLoads(shop)

	got := loadAll(stream,
		&api.TopicLoad{Topic: "secret"}, &api.TopicLoad{Topic: "shop/*"}, &api.TopicLoad{Topic: "shop/large"},
		&api.TopicLoad{Topic: "shop/none", OnlyLast: true}, &api.TopicLoad{Topic: "shop/a"})
	must.Equal(t, got, "PermissionDenied, InvalidArgument, own call, NotFound, version 1")

	// A load leaves a debt, for which only the loads of this subtree wait.
	must.Equal(t, loadAll(stream, &api.TopicLoad{Topic: "shop/slow/large"}), "version 5")
	got = loadAll(stream, &api.TopicLoad{Topic: "shop/slow/a"}, &api.TopicLoad{Topic: "shop/a"})
	must.Equal(t, got, "own call, version 1")

	tooMany := slices.Repeat([]*api.TopicLoad{{Topic: "shop/a"}}, api.MaxLoads+1)
	must.Equal(t, loadAll(stream, tooMany...), "ended: InvalidArgument")
}

// TestLargeLoads checks that the node delivers and charges exactly what it reads.
func TestLargeLoads(t *testing.T) {
	t.Parallel()
	const messageBytes = 100 << 10
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", messageBytes), "large")
	r.Publish(strings.Repeat("x", 100), slices.Repeat([]string{"medium"}, 500)...)
	r.Publish(strings.Repeat("x", messageBytes), slices.Repeat([]string{"large"}, 11)...)

	large := &api.TopicLoad{Topic: "large", AfterVersion: 1, AllowMore: true}
	whole := &api.TopicLoad{Topic: "large"}
	last := &api.TopicLoad{Topic: "large", OnlyLast: true}
	for i, c := range []struct {
		loads  []*api.TopicLoad
		want   string
		inDebt bool
	}{
		{[]*api.TopicLoad{last}, "version 512", true},
		{[]*api.TopicLoad{{Topic: "medium"}}, "version 501", true},
		{[]*api.TopicLoad{whole}, "own call", false}, // the client would take a page for the whole topic
		{[]*api.TopicLoad{large, large, large, large}, "more after 504, own call, own call, own call", true},
	} {
		name := fmt.Sprint("app", i)
		app := r.token(t.Context(), name, &api.Rights{Subscribe: []string{"**"}})
		must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: name, ReadBytesPerSecond: 10}))

		stream := r.openLoads(app)
		must.Equal(t, loadAll(stream, c.loads...), c.want)
		must.Equal(t, loadAll(stream, last) == "own call", c.inDebt)
	}

	got := loadAll(r.openLoads(t.Context()), large, large, large, large, last)
	must.Equal(t, got, strings.Repeat("more after 504, ", 4)+"own call") // the response is full

	q := &api.LoadRequest{Topic: "large", AfterVersion: 504, AsRecords: true}
	rest := must.Get(api.NewMessagesClient(r.conn).Load(t.Context(), q))
	if len(rest.Messages) > 0 || len(rest.Records)/messageBytes != 8 || rest.Version != 512 || rest.More {
		t.Errorf("the rest has %d messages and %d bytes, up to %d", len(rest.Messages), len(rest.Records), rest.Version)
	}
}

func TestSharedLoadsPayTheirQuota(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 10<<10), "a")
	app := r.token(t.Context(), "app", &api.Rights{Subscribe: []string{"a"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: "app", ReadBytesPerSecond: 10, Subscriptions: 1}))

	a := &api.TopicLoad{Topic: "a"}
	must.Equal(t, loadAll(r.openLoads(app), a, a), "version 1, own call")
	must.Equal(t, loadAll(r.openLoads(app), a), "own call") // the idle stream doesn't use up the one subscription
}

// TestLoadsReleaseTheirMemory matters because a stream lasts. What each load left behind would add up, until the budget
// closed the connection.
func TestLoadsReleaseTheirMemory(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("x", "shop/a", "shop/full/a")
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Subtree: "shop/full/**", Subscriptions: 1}))
	q := &api.SubscribeRequest{Filters: []string{"shop/full/a"}}
	must.Get(must.Get(r.client.Subscribe(shop, q)).Recv())

	const requests, leastLeak = 10, 512
	stream := r.openLoads(shop)
	for name, want := range map[string]string{
		"shop/a": "version 1", "secret": "PermissionDenied", "shop/full/a": "ResourceExhausted",
	} {
		load := &api.TopicLoad{Topic: name}
		must.Equal(t, loadAll(stream, load), want)

		before := r.budget.Status().ChargedBytes
		for range requests {
			loadAll(stream, slices.Repeat([]*api.TopicLoad{load}, api.MaxLoads)...)
		}
		// A load releases its memory after it has sent its answer.
		must.Eventually(t, "the loads of "+name+" release their memory", func() bool {
			return r.budget.Status().ChargedBytes-before <= requests*api.MaxLoads*leastLeak/2
		})
	}
}

func TestIdleLoadStreamEnds(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	app := r.token(t.Context(), "app", &api.Rights{Subscribe: []string{"a"}})
	revoked, other := r.openLoads(app), r.openLoads(t.Context())
	for _, stream := range []loadStream{revoked, other} {
		must.Equal(t, loadAll(stream, &api.TopicLoad{Topic: "a"}), "version 0")
	}

	must.Get(r.access.RevokeToken(t.Context(), &api.TokenName{Name: "app"}))
	_, err := revoked.Recv()
	must.Equal(t, status.Code(err), codes.Unauthenticated)

	r.service.End()
	_, err = other.Recv()
	must.Equal(t, status.Code(err), codes.Unavailable)
}

// TestEachRequestGetsANewReadIndex uses one stream at a follower, which learns of each commit only later.
func TestEachRequestGetsANewReadIndex(t *testing.T) {
	t.Parallel()
	leader, follower, _ := startPair(t, nil)
	stream := follower.openLoads(t.Context())
	for range 5 {
		leader.Publish("x", "a")
		must.Equal(t, loadAll(stream, &api.TopicLoad{Topic: "a"}), fmt.Sprint("version ", leader.State().End()))
	}
}

// countOwnCalls returns an option that counts a client's calls of Load and Get.
func countOwnCalls(calls *atomic.Int64) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, q, r any, c *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
	) error {
		if method == api.Messages_Load_FullMethodName || method == api.Messages_Get_FullMethodName {
			calls.Add(1)
		}
		return call(ctx, method, q, r, c, o...)
	})
}

// withoutLoadMany makes a node look like one of a version that lacks the method.
var withoutLoadMany = grpc.WithChainStreamInterceptor(func(
	ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return open(ctx, d, c, strings.Replace(method, "LoadMany", "Unknown", 1), o...)
})

// withoutRecords makes a node look like one of a version that ignores LoadRequest.as_records.
var withoutRecords = grpc.WithChainUnaryInterceptor(func(
	ctx context.Context, method string, q, r any, c *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
) error {
	if load, ok := q.(*api.LoadRequest); ok {
		load.AsRecords = false
	}
	return call(ctx, method, q, r, c, o...)
})

func TestConcurrentLoads(t *testing.T) {
	t.Parallel()
	const workers, rounds = 8, 5
	r := newRig(t, true)
	for i := range workers {
		r.Publish(fmt.Sprint(i), fmt.Sprint("a/", i), fmt.Sprint("a/", i))
	}
	rights := &api.Rights{Subscribe: []string{"a/**"}}
	token := must.Get(r.access.CreateToken(t.Context(), &api.CreateTokenRequest{Name: "a", Rights: rights}))
	user := must.Get(r.access.IssueUserToken(r.with(token), &api.IssueUserTokenRequest{
		User: "u", Subscribe: rights.Subscribe,
	}))

	for name, x := range map[string]struct {
		token    string
		option   grpc.DialOption
		ownCalls int64
	}{
		"a token":      {token.Secret, grpc.EmptyDialOption{}, 0},
		"an old node":  {token.Secret, withoutLoadMany, 3 * workers * rounds},
		"a user token": {user.Token, grpc.EmptyDialOption{}, 3 * workers * rounds},
	} {
		var calls atomic.Int64
		var running sync.WaitGroup
		ctx, c := t.Context(), r.goClient(x.token, x.option, countOwnCalls(&calls))
		for i := range workers {
			running.Go(func() {
				topic, want := fmt.Sprint("a/", i), []uint64{uint64(2*i + 1), uint64(2*i + 2)}
				for range rounds {
					if e, err := c.Load(ctx, topic, client.LoadOptions{}); !slices.Equal(loadedSeqs(e), want) {
						t.Errorf("%s: load %s: got %v, %v", name, topic, e, err)
					}
					m, err := c.Get(ctx, topic, client.GetOptions{})
					if m.Seq != want[1] || m.Topic != topic || string(m.Payload) != fmt.Sprint(i) {
						t.Errorf("%s: get %s: got %v, %v", name, topic, m, err)
					}
					if _, err := c.Load(ctx, "secret", client.LoadOptions{}); !errors.Is(err, client.ErrDenied) {
						t.Errorf("%s: without the right: %v", name, err)
					}
				}
			})
		}
		running.Wait()

		if got := calls.Load(); got != x.ownCalls {
			t.Errorf("%s: %d loads have made their own call, want %d", name, got, x.ownCalls)
		}
	}
}

// TestEachLoadUsesItsOwnToken has a TokenSource that takes the token from the context, as a gateway's does.
func TestEachLoadUsesItsOwnToken(t *testing.T) {
	t.Parallel()
	type key struct{}
	r := newRig(t, true)
	source := func(ctx context.Context) (string, error) {
		token, _ := ctx.Value(key{}).(string)
		return token, nil
	}
	c := must.Get(client.Dial([]string{r.conn.Target()}, client.Options{TokenSource: source, Nodes: client.GivenOnly}))
	defer c.Close()

	var running sync.WaitGroup
	for _, own := range []string{"a", "b"} {
		q := &api.CreateTokenRequest{Name: own, Rights: &api.Rights{Subscribe: []string{own}}}
		ctx := context.WithValue(t.Context(), key{}, must.Get(r.access.CreateToken(t.Context(), q)).Secret)
		running.Go(func() {
			for _, name := range slices.Repeat([]string{"a", "b"}, 50) {
				if _, err := c.Load(ctx, name, client.LoadOptions{}); (err == nil) != (name == own) {
					t.Errorf("token %s loads %s: %v", own, name, err)
				}
			}
		})
	}
	running.Wait()
}
