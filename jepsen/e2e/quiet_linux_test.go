package e2e

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client/admin"
	"chorale/jepsen/procs"
)

// TestQuietOperation does what operators and clients do every day, under load. No node may log an error. It also checks
// that a node can be drained as soon as another one is back.
func TestQuietOperation(t *testing.T) {
	t.Parallel()
	// With the long timeout, a busy machine causes no elections.
	r := rolling{cluster: newCluster(t, chorale, slices.Concat(smallFiles, []string{"--election-timeout", "1s"})...)}
	tr := r.startTraffic(100, 1, r.Nodes...)
	follower := func() *procs.Node { return r.Nodes[(slices.Index(r.Nodes, r.leader())+1)%len(r.Nodes)] }
	restart := func(n *procs.Node) {
		r.must(n.Start())
		r.awaitReady(n)
	}

	r.logf("clients go away")
	tr.Crash()
	headers := "Host: localhost\r\nAuthorization: Bearer " + r.dialer.Token + "\r\n"
	for _, n := range r.Nodes {
		r.hangUp(n.API, "")
		r.hangUp(n.API, "PRI * HTTP/2.0\r\n")
		r.hangUp(n.HTTP, "GET /v1/messages?filter=** HTTP/1.1\r\n"+headers+"\r\n")
		r.hangUp(n.HTTP,
			"POST /v1/messages HTTP/1.1\r\n"+headers+"Content-Type: application/json\r\nContent-Length: 99\r\n\r\n{")
	}

	r.logf("transfer the leadership")
	r.eventually("transfer", func(ctx context.Context) error {
		cl := r.dial(r.leader())
		defer cl.Close()
		_, err := admin.New(cl).TransferLeadership(ctx, "")
		return err
	})

	r.logf("restart a follower, and drain the leader at once")
	n, leader := follower(), r.leader()
	n.Stop()
	time.Sleep(1500 * time.Millisecond) // the others now pause between their attempts to connect
	restart(n)
	r.drain(leader)
	restart(leader)

	r.logf("stop the leader, and start it at another address")
	n = r.leader()
	n.Stop()
	n = r.relocate(n)
	restart(n)
	tr.Learn(n)

	r.logf("add a node")
	n, err := r.NewNode("n4")
	r.must(err)
	r.all, r.Nodes = append(r.all, n), append(r.Nodes, n)
	restart(n)

	tr.end()
	r.logf("stop all nodes")
	procs.Stop(r.Nodes...)
	for _, n := range r.Nodes {
		log, err := n.Log()
		r.must(err)
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, "[ERROR]") {
				t.Error(strings.TrimSpace(line))
			} else if strings.Contains(line, "[WARN]") { // a busy machine can cause these
				t.Log(strings.TrimSpace(line))
			}
		}
	}
}

// hangUp sends the start of a request, and resets the connection.
func (c *cluster) hangUp(address, request string) {
	c.t.Helper()
	conn, err := tls.Dial("tcp", address, c.dialer.TLS)
	c.must(err)
	defer conn.NetConn().Close() // without TLS's goodbye
	_, err = fmt.Fprint(conn, request)
	c.must(err)
	time.Sleep(20 * time.Millisecond) // for the node to begin its answer
	c.must(conn.NetConn().(*net.TCPConn).SetLinger(0))
}

// drain drains a node, and waits until it has exited. The cluster must agree at once that it can spare the node. Only
// the transfer of leadership may need another attempt, because Raft gives it up if the machine is busy.
func (c *cluster) drain(n *procs.Node) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	cl := c.dial(n)
	defer cl.Close()
	_, err := admin.New(cl).Drain(ctx, n.Name)
	for api.Reason(err) == "BEHIND" {
		_, err = admin.New(cl).Drain(ctx, n.Name)
	}
	c.must(err)
	_, err = n.AwaitExit(ctx)
	c.must(err)
}
