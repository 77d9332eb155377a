package node_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	. "chorale/node"
	"chorale/node/internal/nodetest"

	"google.golang.org/grpc/health/grpc_health_v1"
)

// TestLeaderUnreachable checks that a follower reports that it isn't ready if Raft works but the API of the leader
// can't be called.
func TestLeaderUnreachable(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	nodes := nodetest.NewCluster(t, 2)
	for _, n := range nodes {
		n.Config.LogOutput = newLog(t)
		n.Config.SetAPIAddress("127.0.0.1:1") // nobody listens there
	}
	bringUp(nodes...)
	within(t, "the leader is ready, and the follower says why it isn't", func() bool {
		const why = "cannot reach the API of the leader"
		a, b := readyz(t, nodes[0].At.HTTP), readyz(t, nodes[1].At.HTTP)
		return a == "ok\n" && strings.Contains(b, why) || b == "ok\n" && strings.Contains(a, why)
	})

	// Both nodes serve clients, but a supervisor must get the same answer from either kind of probe.
	for _, n := range nodes {
		health := grpc_health_v1.NewHealthClient(conn(t, n.Config.API))
		within(t, "the gRPC health service of "+n.Config.ID+" agrees with /readyz", func() bool {
			answer := must.Get(health.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{}))
			ready := readyz(t, n.At.HTTP) == "ok\n"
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
	w := threeNodes(t, func(c *Config) {
		address, closeRelay := relay(t, c.API)
		c.SetAPIAddress(address)
		block[c.ID] = closeRelay
	})
	leaderOf := func(id string) string {
		s, _ := w[id].Stream().GetStatus(t.Context(), &api.GetStatusRequest{})
		return s.GetLeaderId()
	}
	var blocked string
	within(t, "there is a leader", func() bool { blocked = leaderOf("n1"); return blocked != "" })
	block[blocked]()
	other := map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[blocked]
	within(t, "another node leads", func() bool { return leaderOf(other) != "" && leaderOf(other) != blocked })
	publish(t, w[other].Stream(), "a", "x")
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
