// Package nodetest runs real nodes inside a test. Package choraletest offers a stable part of this to applications.
// The tests of package node need the rest: they add nodes, change them between two starts, and see why they end.
package nodetest

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/ports"
	"chorale/internal/wait"
	"chorale/node"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	// Patience limits each wait. It is long enough for a machine that runs many other tests.
	Patience  = 2 * time.Minute
	pollEvery = 5 * time.Millisecond
	// portsPerNode is the distance between the ports of two nodes; see node.Dev.Port.
	portsPerNode = 10
)

// Node is a node that a test can start and stop many times. It isn't safe for concurrent use.
type Node struct {
	Config node.Config    // a change takes effect at the next start
	At     node.Addresses // AwaitReady sets them

	t    testing.TB
	run  *run             // nil unless Started
	conn *grpc.ClientConn // to At.API; nil until a client is needed
}

// run is one call of node.Run.
type run struct {
	cancel  context.CancelCauseFunc
	serving atomic.Pointer[node.Addresses]
	ended   chan struct{}
	err     error // valid after ended is closed
}

// New returns a node that isn't started. If it runs when the test ends, it stops, and an error fails the test.
func New(t testing.TB, config node.Config) *Node {
	n := &Node{Config: config, t: t}
	t.Cleanup(func() {
		if err := n.Stop(); err != nil {
			t.Errorf("node %s ended with %v", n.Config.ID, err)
		}
	})
	return n
}

// NewCluster returns the nodes n1, n2 and so on, which bootstrap a cluster when they are started. They are configured
// like those of node.Dev, with a temporary directory and with ports that stay reserved until the test ends.
func NewCluster(t testing.TB, size int) (nodes []*Node) {
	t.Helper()
	addresses, release, err := ports.Reserve(size * portsPerNode)
	if err != nil {
		t.Fatalf("reserve ports: %v", err)
	}
	t.Cleanup(release)

	dev := node.Dev{Nodes: size, Dir: t.TempDir(), Port: int(netip.MustParseAddrPort(addresses[0]).Port())}
	for _, config := range dev.Configs() {
		nodes = append(nodes, New(t, config))
	}
	return nodes
}

// Start runs the node in the background.
func (n *Node) Start() {
	ctx, cancel := context.WithCancelCause(context.Background())
	r := &run{cancel: cancel, ended: make(chan struct{})}
	n.run = r

	config := n.Config
	config.Serving = func(a node.Addresses) { r.serving.Store(&a) }
	go func() {
		defer close(r.ended)
		r.err = node.Run(ctx, config)
	}()
}

// Started reports whether Start was called, and none of Stop, Kill and AwaitEnd since then.
func (n *Node) Started() bool { return n.run != nil }

// Ready reports whether a started node has begun to serve clients.
func (n *Node) Ready() bool { return n.run.serving.Load() != nil }

// Ended reports whether a started node has ended by itself.
func (n *Node) Ended() bool { return wait.Closed(n.run.ended) }

// AwaitReady waits until all the started nodes are ready, or else ends the test. One failure can keep the other nodes
// from ever becoming ready, so it ends the wait for all of them.
func AwaitReady(nodes ...*Node) {
	for _, n := range nodes {
		n.t.Helper()
		n.await("ready", func() bool { return n.Ready() || slices.ContainsFunc(nodes, (*Node).Ended) })
		if !n.Ready() {
			failed := nodes[slices.IndexFunc(nodes, (*Node).Ended)]
			n.t.Fatalf("node %s ended with %v", failed.Config.ID, failed.Stop())
		}

		n.At = *n.run.serving.Load()
		n.conn = nil
	}
}

// AwaitEnd waits until a started node ends by itself, and returns its error. It ends the test if the node goes on.
func (n *Node) AwaitEnd() error {
	n.t.Helper()
	n.await("done", n.Ended)
	return n.Stop()
}

func (n *Node) await(state string, reached func() bool) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()
	if !wait.Until(ctx, pollEvery, reached) {
		n.t.Fatalf("node %s isn't %s after %v", n.Config.ID, state, Patience)
	}
}

// Stop shuts the node down cleanly, and returns its error. It does nothing if the node isn't started.
func (n *Node) Stop() error { return n.end(context.Canceled) }

// Kill is like Stop, but the node ends as if it had crashed. It returns only errors that have another reason.
func (n *Node) Kill() error {
	if err := n.end(node.ErrKilled); !errors.Is(err, node.ErrKilled) {
		return err
	}
	return nil
}

func (n *Node) end(cause error) error {
	r := n.run
	if r == nil {
		return nil
	}

	n.run = nil
	r.cancel(cause)
	<-r.ended
	return r.err
}

// Stream returns a client without TLS, which calls only this node. Call AwaitReady first.
func (n *Node) Stream() api.StreamClient { return api.NewStreamClient(n.dial()) }

// Admin is like Stream, for the calls of operators.
func (n *Node) Admin() api.AdminClient { return api.NewAdminClient(n.dial()) }

func (n *Node) dial() *grpc.ClientConn {
	if n.conn != nil {
		return n.conn
	}

	_, port, _ := net.SplitHostPort(n.At.API) // its host can be a name that only the node resolves
	options := append(api.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	conn, err := grpc.NewClient("passthrough:///127.0.0.1:"+port, options...)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { conn.Close() })
	n.conn = conn
	return conn
}
