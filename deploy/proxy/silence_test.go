package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

// fakeNode stands in for a node that can freeze or turn unready.
type fakeNode struct {
	frozen, unready atomic.Bool
	open            atomic.Int64 // subscriptions
}

// ServeHTTP sends keep-alives to a subscription until it is closed, and answers other requests at once.
func (n *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case n.frozen.Load():
		<-r.Context().Done()
	case strings.HasSuffix(r.URL.Path, "/v1/messages"):
		n.open.Add(1)
		defer n.open.Add(-1)
		w.Header().Set("X-Accel-Buffering", "no")
		w.Header().Set("Content-Encoding", "identity")
		for tick := time.Tick(20 * time.Millisecond); wait.For(r.Context(), tick); {
			if !n.frozen.Load() {
				fmt.Fprintln(w, "keep-alive")
				http.NewResponseController(w).Flush()
			}
		}
	case n.unready.Load() && r.URL.Path == "/readyz":
		w.WriteHeader(http.StatusServiceUnavailable)
	case n.unready.Load():
		fmt.Fprint(w, "unready")
	default:
		fmt.Fprint(w, "healthy")
	}
}

// fakeSite is a proxy in front of fake nodes, which it reaches without TLS.
type fakeSite struct {
	browser
	nodes [3]fakeNode
}

// startFakeSite takes only the certificates from the cluster. It applies the edits like procstest.StartProxy.
func startFakeSite(t *testing.T, cluster *procs.Cluster, file string, edits ...string) *fakeSite {
	s := new(fakeSite)
	for i, name := range []string{"a", "b", "c"} {
		server := httptest.NewServer(&s.nodes[i])
		t.Cleanup(server.Close)
		edits = append(edits, " chorale-"+name+":7071", " "+server.Listener.Addr().String())
	}
	edits = append(edits, "https://chorale", "http://chorale", "ssl verify required", "verify required")

	options, err := cluster.Nodes[0].ClientOptions()
	must.OK(t, err)
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: options.TLS.RootCAs}, ForceAttemptHTTP2: true}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second) // less than the default timeouts of the proxies
	t.Cleanup(cancel)

	s.browser = browser{t, ctx, &http.Client{Transport: transport}, procstest.StartProxy(t, cluster, file, edits...)}
	if file != "public.conf" {
		s.site += "/chorale"
	}
	return s
}

// subscribe returns a subscription and its node. No other subscription may be open.
func (s *fakeSite) subscribe() (*http.Response, *fakeNode) {
	r, err := s.send("GET /v1/messages?filter=a")
	must.OK(s.T, err)
	s.Cleanup(func() { r.Body.Close() })
	for i := range s.nodes {
		if s.nodes[i].open.Load() > 0 {
			return r, &s.nodes[i]
		}
	}
	s.Fatalf("no node has the subscription: %s", r.Status)
	return nil, nil
}

// awaitHealthyNodes makes calls with a short deadline, until so many in a row have reached a healthy node that the
// proxy must be avoiding the other one.
func (s *fakeSite) awaitHealthyNodes() {
	hasty := s.browser
	hasty.client = &http.Client{Transport: s.client.Transport, Timeout: 300 * time.Millisecond}
	must.OK(s.T, wait.Retry(s.ctx, 20*time.Millisecond, func() error {
		for range 3 * len(s.nodes) {
			if err := hasty.try("GET /v1/load/a", 200, "healthy"); err != nil {
				return err
			}
		}
		return nil
	}))
}

// expectKeepAlives reads that many lines of a subscription.
func (s *fakeSite) expectKeepAlives(r *http.Response, count int) {
	for lines := bufio.NewScanner(r.Body); count > 0; count-- {
		if !lines.Scan() {
			s.Fatalf("the subscription has ended: %v", lines.Err())
		}
	}
}

// testSilentNodes mostly waits, so its parts run at the same time.
func testSilentNodes(t *testing.T, cluster *procs.Cluster) {
	run := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}

	for _, file := range []string{"haproxy.cfg", "nginx.conf", "public.conf"} {
		run(file+" ends the requests of a frozen node", func(t *testing.T) {
			s := startFakeSite(t, cluster, file, "33s", "2s")
			r, node := s.subscribe()
			node.frozen.Store(true)
			for lines := bufio.NewScanner(r.Body); lines.Scan(); {
			}
			must.OK(t, s.ctx.Err())
		})

		run(file+" passes on that a subscription is closed", func(t *testing.T) {
			s := startFakeSite(t, cluster, file)
			r, node := s.subscribe()
			r.Body.Close()
			wait.Until(s.ctx, 20*time.Millisecond, func() bool { return node.open.Load() == 0 })
			must.OK(t, s.ctx.Err())
		})
	}

	run("nginx.conf avoids a frozen node although its callers give up", func(t *testing.T) {
		s := startFakeSite(t, cluster, "nginx.conf", "33s", "2s")
		s.nodes[0].frozen.Store(true)
		s.awaitHealthyNodes()
	})

	run("haproxy.cfg lets an unready node finish its requests", func(t *testing.T) {
		s := startFakeSite(t, cluster, "haproxy.cfg")
		r, node := s.subscribe()
		node.unready.Store(true)
		s.expectKeepAlives(r, 200) // long enough for two checks
		r.Body.Close()
		s.awaitHealthyNodes()

		node.unready.Store(false)
		for i := range s.nodes {
			s.nodes[i].unready.Store(&s.nodes[i] != node)
		}
		s.awaitHealthyNodes()
	})
}
