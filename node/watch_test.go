package node

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/grpc/health/grpc_health_v1"
)

// TestLeaderUnreachable checks that a follower reports that it isn't ready if Raft works but the API of the leader
// can't be called.
func TestLeaderUnreachable(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	w := &testCluster{t: t, nodes: map[string]*testNode{}, seeds: freeAddresses(t, 2)}
	realAPI := map[string]string{}
	for i, id := range []string{"n1", "n2"} {
		realAPI[id] = freeAddresses(t, 1)[0]
		w.add(id, func(c *Config) {
			c.API = realAPI[id]
			c.BootstrapExpect, c.Gossip, c.apiAddress = 2, w.seeds[i], "127.0.0.1:1" // nobody listens there
		})
	}
	t.Cleanup(func() {
		for id := range w.nodes {
			if err := w.stop(id); err != nil {
				t.Errorf("%s ended with %v", id, err)
			}
		}
	})
	for _, n := range w.nodes {
		n.at = <-n.ready
	}
	within(t, "the leader is ready, and the follower says why it isn't", func() bool {
		const why = "cannot reach the API of the leader"
		a, b := readyz(t, w.nodes["n1"].at.HTTP), readyz(t, w.nodes["n2"].at.HTTP)
		return a == "ok\n" && strings.Contains(b, why) || b == "ok\n" && strings.Contains(a, why)
	})

	// Both nodes serve clients, but a supervisor must get the same answer from either kind of probe.
	for id, n := range w.nodes {
		health := grpc_health_v1.NewHealthClient(conn(t, realAPI[id]))
		within(t, "the gRPC health service of "+id+" agrees with /readyz", func() bool {
			answer := must.Get(health.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{}))
			ready := readyz(t, n.at.HTTP) == "ok\n"
			return (answer.Status == grpc_health_v1.HealthCheckResponse_SERVING) == ready
		})
	}
}

// TestUnreachableLeaderHandsOver checks that a leader gives up its role if no follower can call its API.
func TestUnreachableLeaderHandsOver(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	block := map[string]func(){}
	w := newTestCluster(t, func(c *Config) {
		c.API = freeAddresses(t, 1)[0]
		c.apiAddress, block[c.ID] = relay(t, c.API)
	})
	leaderOf := func(id string) string {
		s, _ := w.nodes[id].client.GetStatus(t.Context(), &api.GetStatusRequest{})
		return s.GetLeaderId()
	}
	var blocked string
	w.until("there is a leader", func() bool { blocked = leaderOf("n1"); return blocked != "" })
	block[blocked]()
	other := map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[blocked]
	w.until("another node leads", func() bool { return leaderOf(other) != "" && leaderOf(other) != blocked })
	publish(t, w.nodes[other].client, "a", "x")
}

// relay returns an address that passes connections on to the target. The function closes it, and all its connections.
func relay(t *testing.T, target string) (address string, block func()) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	open, cancel := context.WithCancel(t.Context())
	context.AfterFunc(open, func() { l.Close() })
	pass := func(to, from net.Conn) {
		defer context.AfterFunc(open, func() { from.Close() })()
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			if out, err := net.Dial("tcp", target); err != nil {
				in.Close()
			} else {
				go pass(in, out)
				go pass(out, in)
			}
		}
	}()
	return l.Addr().String(), cancel
}

func readyz(t *testing.T, address string) string {
	t.Helper()
	r, err := http.Get("http://" + address + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
