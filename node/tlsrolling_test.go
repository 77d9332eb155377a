package node_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/certs"
	"chorale/internal/must"
	"chorale/node/transport/secure"

	"golang.org/x/sync/errgroup"
)

// steadyLoad publishes numbered messages to a topic, and checks that its subscription delivers each once and in order.
type steadyLoad struct {
	t              *testing.T
	sent, received atomic.Int64
	ending         atomic.Bool
	ctx            context.Context
	group          *errgroup.Group
}

func startSteadyLoad(t *testing.T, topic string, addresses []string, config *tls.Config) *steadyLoad {
	c := must.Get(client.Dial(addresses, client.Options{TLS: config, ConnectTimeout: -1}))
	t.Cleanup(func() { c.Close() })
	l := &steadyLoad{t: t}
	l.group, l.ctx = errgroup.WithContext(t.Context())
	p := must.Get(c.Publisher(client.PublisherOptions{}))
	s := must.Get(c.Subscribe(l.ctx, client.SubscribeOptions{Filters: []string{topic}}))
	l.group.Go(func() error {
		for tick := time.Tick(50 * time.Millisecond); !l.ending.Load(); <-tick {
			var results []*client.Result
			for range 20 { // more than one TLS record
				results = append(results,
					p.Publish(l.ctx, client.Message{Topic: topic, Payload: fmt.Appendf(nil, "%-1000d", l.sent.Add(1))}))
			}
			for _, r := range results {
				if _, err := r.Wait(l.ctx); err != nil {
					return err
				}
			}
		}
		p.Publish(l.ctx, client.Message{Topic: topic, Payload: []byte("end")})
		return p.Close(l.ctx)
	})
	l.group.Go(func() error {
		defer s.Close()
		for {
			m, err := s.Next(l.ctx)
			if err != nil || string(m.Payload) == "end" {
				return err
			}
			if want := l.received.Add(1); string(m.Payload) != fmt.Sprintf("%-1000d", want) {
				return fmt.Errorf("received message %.10s, want %d", m.Payload, want)
			}
		}
	})
	return l
}

// flows waits until a new message has been published and received.
func (l *steadyLoad) flows() {
	l.t.Helper()
	sent := l.sent.Load()
	within(l.t, "messages flow", func() bool { return l.ctx.Err() != nil || l.received.Load() > sent })
	if err := context.Cause(l.ctx); err != nil {
		l.t.Fatal(err)
	}
}

func (l *steadyLoad) end() {
	l.t.Helper()
	l.ending.Store(true)
	if err := l.group.Wait(); err != nil || l.sent.Load() != l.received.Load() {
		l.t.Fatalf("sent %d messages, received %d: %v", l.sent.Load(), l.received.Load(), err)
	}
}

// TestRollingTLS follows docs/how-to/security.md under load: it moves a cluster to TLS, and then changes the CA and the
// gossip key.
func TestRollingTLS(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	dirs, hangups := map[string]certs.Dir{}, map[string]chan os.Signal{}
	oldCA := must.Get(certs.NewCA(testValidity))
	newCA := must.Get(certs.NewCA(testValidity))
	oldKey := certs.NewGossipKey()
	newKey := certs.NewGossipKey()
	both := slices.Concat(oldCA.Cert, newCA.Cert)
	install := func(id string, trusted []byte, signer *certs.CA, keys ...string) {
		f := dirs[id].Files(id)
		must.Get(0,
			errors.Join(os.WriteFile(f.CA, trusted, 0o600), os.WriteFile(f.GossipKeys, []byte(strings.Join(keys, "\n")), 0o600),
				dirs[id].Save(id, must.Get(signer.Node(id, testValidity)), true)))
	}
	for _, id := range append([]string{"app"}, firstNodes...) {
		dirs[id], hangups[id] = certs.Dir(t.TempDir()), make(chan os.Signal, 1)
		install(id, oldCA.Cert, oldCA, oldKey)
	}
	w := threeNodes(t)
	addresses := []string{w["n1"].At.API, w["n2"].At.API, w["n3"].At.API}
	restart := func(mode secure.Mode, loads ...*steadyLoad) {
		for _, id := range firstNodes {
			shutDown(t, w[id])
			c := &w[id].Config
			c.TLS, c.TLSMode = dirs[id].Files(id), mode
			c.TLS.ClientCA = ""
			c.Reload = hangups[id]
			c.Reread = func() (string, error) { return "debug", nil }
			bringUp(w[id])
			for _, l := range loads {
				l.flows()
			}
		}
	}
	plain := startSteadyLoad(t, "plain", addresses, nil)
	plain.flows()
	restart(secure.Allow, plain)
	install("app", both, oldCA)
	app := must.Get(dirs["app"].Files("app").ClientConfig())
	secured := startSteadyLoad(t, "tls", addresses, app)
	restart(secure.Prefer, plain, secured)
	plain.end()
	restart(secure.Require, secured)

	reload := func(trusted []byte, signer *certs.CA, keys ...string) {
		for _, id := range firstNodes {
			before := loads(logOf(w[id].Config))
			install(id, trusted, signer, keys...)
			hangups[id] <- syscall.SIGHUP
			within(t, id+" loads its files", func() bool { return loads(logOf(w[id].Config)) > before })
			secured.flows()
		}
	}
	reload(both, oldCA, oldKey, newKey)
	reload(both, newCA, newKey, oldKey)
	install("app", both, newCA)
	reload(newCA.Cert, newCA, newKey)
	// A restarted node needs gossip and Raft with the new credentials to become ready.
	shutDown(t, w["n1"])
	bringUp(w["n1"])
	secured.flows()
	secured.end()
	for _, id := range firstNodes {
		n := tlsNode{Addresses: w[id].At, files: dirs[id].Files(id)}
		wants(t, n.callAPI(t, app), "served")
		wants(t, n.callAPI(t, nil), "require TLS")
		within(t, id+" refuses the old CA", func() bool {
			return n.callAPI(t, n.showing(oldCA.Node("old", testValidity))) != "served"
		})
	}
}
