package integration

import (
	"bufio"
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/node/admission/budget"
	"chorale/node/choraletest"
)

var (
	manyUsers   = flag.Int("users", 1500, "how many users connect in turn in TestManyUsers")
	usersAtOnce = flag.Int("users-at-once", 200, "how many users stay connected in TestUsersAtOnce")
)

// backend issues user tokens for the topics below chat.
type backend struct {
	*choraletest.Cluster
	t      *testing.T
	issuer *client.Client
}

func startBackend(t *testing.T, nodes int) backend {
	c := choraletest.Start(t, choraletest.Nodes(nodes))
	rights := admin.Rights{Publish: []string{"chat/**"}, Subscribe: []string{"chat/**"}}
	secret := must.Get(admin.New(c.Client()).CreateToken(t.Context(), "chat", admin.TokenOptions{Rights: rights}))
	return backend{c, t, c.Dial(client.Options{Token: secret})}
}

func (b backend) issue(user string, ttl time.Duration) client.UserToken {
	filters := []string{"chat/lobby", "chat/users/" + user}
	return must.Get(b.issuer.IssueUserToken(b.t.Context(), user,
		client.UserTokenOptions{Subscribe: filters, TTL: ttl}))
}

// get sends an HTTP request on a new connection.
func (b backend) get(token, path string) *http.Response {
	q := must.Get(http.NewRequestWithContext(b.t.Context(), "GET", "http://"+b.HTTPAddresses()[0]+path, nil))
	q.Header.Set("Authorization", "Bearer "+token)
	q.Close = true
	for {
		r := must.Get(http.DefaultClient.Do(q))
		if busy := r.StatusCode == http.StatusTooManyRequests || r.StatusCode >= http.StatusServiceUnavailable; !busy {
			return r
		}
		r.Body.Close()
	}
}

// expect reads a response up to a line that has a text, and closes it.
func (b backend) expect(r *http.Response, text string) {
	defer r.Body.Close()
	last := ""
	for lines := bufio.NewScanner(r.Body); lines.Scan(); {
		if last = lines.Text(); strings.Contains(last, text) {
			return
		}
	}
	b.t.Errorf("%s ends with %s, want %s", r.Request.URL, last, text)
}

// awaitExpiry subscribes with a token that lasts for a second, and waits until the node ends the subscription.
func (b backend) awaitExpiry() {
	b.expect(b.get(b.issue("bob", time.Second).Token, "/v1/messages?filter=chat/lobby"), "TOKEN_EXPIRED")
}

// footprint is what a node keeps. The heap includes that of the test.
type footprint struct{ stateBytes, heapBytes int }

func (b backend) footprint() (f footprint) {
	state := must.Get(api.NewAdminClient(b.Client().Conn()).ReadState(b.t.Context(), &api.ReadStateRequest{}))
	for part, err := state.Recv(); err != io.EOF; part, err = state.Recv() {
		f.stateBytes += len(must.Get(part, err).Data)
	}
	f.heapBytes = liveHeap()
	return f
}

func liveHeap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // the first one only ages the pools
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// inTurn calls visit n times, with a limited number of calls at once.
func inTurn(n, atOnce int, visit func()) {
	var begun atomic.Int64
	var all sync.WaitGroup
	for range atOnce {
		all.Go(func() {
			for begun.Add(1) <= int64(n) {
				visit()
			}
		})
	}
	all.Wait()
}

// TestManyUsers lets different users connect in turn. It isn't parallel, because it measures the heap.
func TestManyUsers(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	const stateSlack, heapSlack = 4 << 10, 1 << 20 // for the audit records of ReadState, and for buffers

	b := startBackend(t, 1)
	must.Get(b.issuer.Append(t.Context(), "chat/lobby", 0, client.Message{Payload: []byte("welcome")}))
	visit := func() {
		user := rand.Text()
		b.expect(b.get(b.issue(user, 0).Token, "/v1/messages?filter=chat/lobby&filter=chat/users/"+user), "welcome")
	}

	inTurn(*manyUsers/5, 16, visit)
	b.footprint()   // its first call allocates buffers
	b.awaitExpiry() // the timers of ended streams last for a second, and would hide a leak
	before := b.footprint()
	inTurn(*manyUsers, 16, visit)

	after := b.footprint()
	defer func() { t.Logf("%d users: from %+v to %+v", *manyUsers, before, after) }()
	must.Eventually(t, "the heap is as small as before", func() bool {
		after.heapBytes = liveHeap()
		return after.heapBytes <= before.heapBytes+heapSlack
	})
	if after.stateBytes > before.stateBytes+stateSlack {
		t.Error("the replicated state has grown with the users")
	}
}

func TestUsersAtOnce(t *testing.T) {
	b := startBackend(t, 1)
	var streams []*http.Response
	for range *usersAtOnce {
		streams = append(streams, b.get(b.issue(rand.Text(), 0).Token, "/v1/messages?filter=chat/lobby"))
	}

	must.Get(b.issuer.Append(t.Context(), "chat/lobby", 0, client.Message{Payload: []byte("welcome")}))
	for _, r := range streams {
		b.expect(r, "welcome")
	}
}

// TestUserHasFewOpenCalls fills a user's places over HTTP, with a new token and connection each, and then calls gRPC.
func TestUserHasFewOpenCalls(t *testing.T) {
	t.Parallel()
	const lobby = "/v1/messages?filter=chat/lobby"
	b := startBackend(t, 1)
	must.Get(b.issuer.Append(t.Context(), "chat/lobby", 0, client.Message{Payload: []byte("welcome")}))

	var last *http.Response
	for i := range budget.MaxUserCalls {
		last = b.get(b.issue("alice", time.Duration(i+1)*time.Hour).Token, lobby)
		defer last.Body.Close()
	}
	b.expect(b.get(b.issue("bob", 0).Token, lobby), "welcome")

	// The client says why it waits, and continues once a place is free.
	var toldWhy atomic.Bool
	onWait := func(w client.Wait) {
		if strings.Contains(fmt.Sprint(w), "16 open calls") && !toldWhy.Swap(true) {
			last.Body.Close()
		}
	}
	alice := b.Dial(client.Options{Token: b.issue("alice", 0).Token})
	s := must.Get(alice.Subscribe(t.Context(), client.SubscribeOptions{Filters: []string{"chat/lobby"}, OnWait: onWait}))
	defer s.Close()
	must.Get(s.Next(t.Context()))
	must.Equal(t, toldWhy.Load(), true)
}

// TestUserRenewsToken has a subscription that outlives several tokens, and a leader.
func TestUserRenewsToken(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	b := startBackend(t, 3)
	lobby := []string{"chat/lobby"}
	alice := b.Dial(client.Options{ConnectTimeout: time.Minute, TokenSource: func(ctx context.Context) (string, error) {
		o := client.UserTokenOptions{Subscribe: lobby, TTL: time.Second}
		issued, err := b.issuer.IssueUserToken(ctx, "alice", o)
		return issued.Token, err
	}})
	p := must.Get(b.issuer.Publisher(client.PublisherOptions{}))
	s := must.Get(alice.Subscribe(t.Context(), client.SubscribeOptions{Filters: lobby}))
	defer s.Close()

	for _, disturb := range []func(){func() {}, b.awaitExpiry, func() { b.KillLeader() }} {
		disturb()
		ack := must.Get(p.Publish(t.Context(), client.Message{Topic: "chat/lobby"}).Wait(t.Context()))
		must.Equal(t, must.Get(s.Next(t.Context())).Seq, ack.Seq)
	}
}
