package suite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"

	"google.golang.org/grpc"
)

// listed is an entry of /v1/subscriptions.
type listed struct {
	Name         string
	Position     uint64
	Lag, Handled *uint64
	Stuck        float64 `json:"stuck_seconds"`
}

func list(t *testing.T, c *choraletest.Cluster, search string) []listed {
	t.Helper()
	response, err := http.Get("http://" + c.HTTPAddresses()[0] + "/v1/subscriptions?search=" + search)
	must.OK(t, err)
	defer response.Body.Close()
	var body struct{ Subscriptions []listed }
	must.OK(t, json.NewDecoder(response.Body).Decode(&body))
	return body.Subscriptions
}

// awaitListed waits until the subscription with this name meets a condition.
func awaitListed(t *testing.T, c *choraletest.Cluster, name string, ok func(listed) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	must.OK(t, wait.Retry(ctx, pollEvery, func() error {
		all := list(t, c, name)
		if len(all) != 1 || all[0].Name != name || !ok(all[0]) {
			return fmt.Errorf("%s is listed as %+v", name, all)
		}
		return nil
	}))
}

// TestLag has programs hang with so few messages that the node can send them all.
func TestLag(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	c := choraletest.Start(t)
	store(t, c.Client(), "a", "a", "a", "a", "a")
	var idleReports atomic.Int64
	counted := c.Dial(client.Options{DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, q, r any, conn *grpc.ClientConn, call grpc.UnaryInvoker, o ...grpc.CallOption,
	) error {
		if method == api.Stream_ReportHandled_FullMethodName {
			idleReports.Add(1)
		}
		return call(ctx, method, q, r, conn, o...)
	})}})
	go subscribe(t, counted, client.SubscribeOptions{Filters: []string{"none"}, Name: "idle"}).Next(t.Context())
	s := subscribe(t, c.Client(), client.SubscribeOptions{Filters: []string{"a"}, Name: "worker"})
	for range 3 { // the program hangs while it handles the third message
		_, err := s.Next(t.Context())
		must.OK(t, err)
	}
	httpEvents(t, c, "filter=a&name=curl")
	httpEvents(t, c, "filter=a&name=early&report_handled=true&from=2200-01-01T00:00:00Z")
	store(t, c.Client(), "a")

	awaitListed(t, c, "worker", func(s listed) bool { return *s.Lag == 4 && *s.Handled == 2 && s.Stuck > 0 })
	awaitListed(t, c, "curl", func(s listed) bool { return s.Position == 6 && s.Lag == nil && s.Handled == nil })
	for _, name := range []string{"idle", "early"} {
		awaitListed(t, c, name, func(s listed) bool { return *s.Lag == 0 && *s.Handled == 6 })
	}
	if n := idleReports.Load(); n > 0 {
		t.Errorf("an idle subscription has sent %d reports", n)
	}

	go func() {
		for range s.Messages(t.Context()) {
		}
	}()
	awaitListed(t, c, "worker", func(s listed) bool { return *s.Lag == 0 && *s.Handled == 6 })
}

// TestSeveralNodes checks that clients with one address spread, and that any node accepts a report.
func TestSeveralNodes(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	c := choraletest.Start(t, choraletest.Nodes(3))
	used := func(address string, o client.Options) int {
		nodes := map[string]bool{}
		for range 20 {
			one, err := client.Dial([]string{address}, o)
			must.OK(t, err)
			status, err := admin.New(one).Status(t.Context(), "")
			must.OK(t, errors.Join(err, one.Close()))
			nodes[status.NodeId] = true
		}
		return len(nodes)
	}
	first := c.Addresses()[0]
	for _, address := range []string{first, strings.Replace(first, "127.0.0.1", "localhost", 1)} {
		for deadline := time.Now().Add(patience); used(address, client.Options{}) < 3; {
			if time.Now().After(deadline) {
				t.Fatalf("clients of %s don't use all nodes", address)
			}
		}
	}
	if n := used(new(relay).listen(t, first), client.Options{}); n != 1 {
		t.Errorf("clients behind a proxy use %d nodes", n)
	}
	if n := used(first, client.Options{Nodes: client.GivenFirst}); n != 1 {
		t.Errorf("clients that stay use %d nodes", n)
	}

	store(t, c.Client(), "a", "a")
	id := httpEvents(t, c, "filter=a&name=web&report_handled=true")().SubscriptionID
	awaitListed(t, c, "web", func(s listed) bool { return s.Position == 2 })
	for id, want := range map[string]int{id: http.StatusOK, "1.n1": http.StatusNotFound, "1.n9": http.StatusNotFound} {
		response, err := http.Post("http://"+c.HTTPAddresses()[1]+"/v1/handled/"+id+"?seq=1", "", nil)
		must.OK(t, err)
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("a report for %s: got %s, want %d", id, response.Status, want)
		}
	}
	awaitListed(t, c, "web", func(s listed) bool { return *s.Handled == 1 })
}

func TestAddFilters(t *testing.T) {
	t.Parallel()
	cluster := choraletest.Start(t)
	c := cluster.Client()
	store(t, c, "b/old", "a/1", "a/2", "b/new", "c")
	first := func(o client.SubscribeOptions) client.Position {
		d, err := subscribe(t, c, o).Next(t.Context())
		must.OK(t, err)
		return d.Position()
	}
	a, b := []string{"a/**"}, []string{"b/**"}
	old := first(client.SubscribeOptions{Filters: a})
	wider := first(client.SubscribeOptions{From: client.Resume(old), AddFilters: b})
	same(t, topicsOf(t, c, client.SubscribeOptions{From: client.Resume(old), AddFilters: b}), "a/2", "b/new")
	same(t, topicsOf(t, c, client.SubscribeOptions{From: client.Resume(wider)}), "b/new")
	same(t, topicsOf(t, c, client.SubscribeOptions{From: client.Resume(wider), Filters: a, AddFilters: b}), "b/new")
	same(t, topicsOf(t, c, client.SubscribeOptions{Filters: a, AddFilters: b}), "b/old", "a/1", "a/2", "b/new")

	amidValues := first(client.SubscribeOptions{Filters: a, From: client.Latest()})
	for name, o := range map[string]client.SubscribeOptions{
		"other filters":      {From: client.Resume(old), Filters: []string{"c"}, AddFilters: b},
		"an invalid filter":  {From: client.Resume(old), AddFilters: []string{"a//"}},
		"amid latest values": {From: client.Resume(amidValues), AddFilters: b},
		"an invalid name":    {Filters: a, Name: "two\nlines"},
	} {
		if _, err := c.Subscribe(t.Context(), o); !errors.Is(err, client.ErrInvalid) {
			t.Errorf("%s: got %v", name, err)
		}
	}

	// Over HTTP, a position has only a checksum of its filters.
	query := "filter=a/**"
	for _, want := range []string{"a/1", "a/2", "b/new"} {
		next := httpEvents(t, cluster, query)
		next()
		e := next()
		same(t, []string{e.Topic}, want)
		query = "filter=a/**&add_filter=b/**&add_filter=d&position=" + url.QueryEscape(e.Position)
	}
	query = strings.Replace(query, "a/**", "c", 1)
	if e := httpEvents(t, cluster, query)(); !strings.Contains(e.Message, "other filters") {
		t.Errorf("with other filters: got %+v", e)
	}
}

func TestDialEnv(t *testing.T) {
	c := choraletest.Start(t)
	for _, test := range []struct {
		variable, value string
		want            error
	}{
		{"CHORALE_TOKEN", "", nil},
		{"CHORALE_TOKEN", "wrong\n", client.ErrDenied},
		{"CHORALE_TLS_CA", client.SystemRoots, client.ErrTLS}, // the node has no TLS
		{"CHORALE_TLS_CA", "missing.crt", client.ErrInvalid},
		{"CHORALE_TLS_CERT", "alone.crt", client.ErrInvalid},
	} {
		for _, name := range []string{"TOKEN", "TLS_CA", "TLS_CERT", "TLS_KEY"} {
			t.Setenv("CHORALE_"+name, "")
		}
		t.Setenv("CHORALE_ADDR", c.Addresses()[0]+", "+c.Addresses()[0])
		t.Setenv(test.variable, test.value)
		conn, err := client.DialEnv(client.Options{})
		if err == nil {
			_, err = admin.New(conn).Status(t.Context(), "")
			conn.Close()
		}
		if !errors.Is(err, test.want) {
			t.Errorf("%s=%q: got %v, want %v", test.variable, test.value, err, test.want)
		}
	}
}
