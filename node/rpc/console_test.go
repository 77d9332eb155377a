package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/topic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestConsoleShowsOnlyOwn checks that a team sees neither the topics nor the subscriptions of another.
func TestConsoleShowsOnlyOwn(t *testing.T) {
	r := newRig(t, true)
	r.publish("x", "a/x/1", "a/x/2", "a/y", "b/x")
	console, root := api.NewAdminClient(r.conn), t.Context()
	team := r.token(root, "team", adminOf("a/**"))
	app := r.token(team, "app", &api.Rights{Subscribe: []string{"a/x/**"}})
	for ctx, filter := range map[context.Context]string{root: "b/x", team: "a/y", app: "a/x/1"} {
		must(must(r.client.Subscribe(ctx, &api.SubscribeRequest{Filters: []string{filter}})).Recv())
	}
	for ctx, want := range map[context.Context]string{
		root: "5 [_audit a/x/1 a/x/2 a/y b/x] [anonymous token app token team]",
		team: "3 [a/x/1 a/x/2 a/y] [token app token team]",
		app:  "2 [a/x/1 a/x/2] [token app]",
	} {
		tree := must(console.BrowseTopics(ctx, &api.BrowseTopicsRequest{}))
		var fastest, clients []string
		for _, b := range tree.Fastest {
			fastest = append(fastest, b.Name)
		}
		for _, s := range must(console.ListSubscriptions(ctx, &api.ListSubscriptionsRequest{})).Subscriptions {
			clients = append(clients, s.Client)
		}
		slices.Sort(clients)
		if got := fmt.Sprint(tree.Total.Topics, fastest, clients); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestConsoleLimits(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	console, root := api.NewAdminClient(r.conn), t.Context()
	must(console.GetLayout(root, &api.GetLayoutRequest{})) // without topics
	long := &api.ListSubscriptionsRequest{Search: strings.Repeat("x", topic.MaxBytes+1)}
	if _, err := console.ListSubscriptions(root, long); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a long search text: got %v", err)
	}

	// The handler is called directly, like a call that was admitted long ago.
	secret := must(r.access.CreateToken(root, &api.CreateTokenRequest{Name: "team", Rights: adminOf("a/**")})).Secret
	team := context.WithValue(root, callerKey{}, caller{Token: r.server.policy().BySecret(secret)})
	r.publish("x", "a/old")
	must(r.server.BrowseTopics(team, &api.BrowseTopicsRequest{}))
	r.server.console.traffic.expires = r.server.console.traffic.expires.Add(time.Hour)
	r.publish("x", "a/new")
	if got := must(r.server.BrowseTopics(team, &api.BrowseTopicsRequest{})); got.Total.Topics != 2 || len(got.Fastest) != 1 {
		t.Errorf("the rates weren't reused: %v", got)
	}
	must(r.access.RevokeToken(root, &api.TokenName{Name: "team"}))
	if _, err := r.server.BrowseTopics(team, &api.BrowseTopicsRequest{}); status.Code(err) != codes.Unauthenticated {
		t.Errorf("after a revocation: got %v", err)
	}
}

func TestLayoutWithoutSample(t *testing.T) {
	r := newRig(t, true)
	for range 20 {
		r.publish(strings.Repeat("x", 8000), "a")
	}
	r.until("there are files", func() bool { return len(r.replica.Files()) > 0 })
	// The call joins a measurement that fails.
	ctx := &failOnDone{Context: t.Context(), fail: make(chan struct{})}
	r.server.console.layouts.DoChan("", func() (any, error) {
		<-ctx.fail
		return nil, errors.New("damaged index")
	})
	if l, err := r.server.GetLayout(ctx, &api.GetLayoutRequest{}); err != nil || l.Run == nil || l.Waste != nil {
		t.Errorf("got %v, %v", l, err)
	}
}

// failOnDone closes fail when a call begins to wait.
type failOnDone struct {
	context.Context
	fail chan struct{}
	once sync.Once
}

func (c *failOnDone) Done() <-chan struct{} {
	c.once.Do(func() { close(c.fail) })
	return c.Context.Done()
}
