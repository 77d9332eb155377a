// Package choraletest runs a real Chorale cluster inside a test.
//
//	func TestOrders(t *testing.T) {
//		c := choraletest.Start(t)
//		runOrderService(t.Context(), c.Client())
//	}
//
// The nodes run in the test's process, with Raft, files in a temporary directory, and free ports on loopback. They use
// no TLS, and give every client all rights. Tests with their own clusters can run in parallel.
package choraletest

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/ports"
	"chorale/internal/wait"
	"chorale/node"
)

const (
	// patience limits each wait. It is long enough for a machine that runs many other tests.
	patience  = 2 * time.Minute
	pollEvery = 20 * time.Millisecond
	// A single node can't lose an election, so it uses the shortest timeout. Several nodes must tolerate a busy machine.
	singleElection, clusterElection = 200 * time.Millisecond, 500 * time.Millisecond
	// portsPerNode is the distance between the ports of two nodes; see node.Dev.Port.
	portsPerNode = 10
	maxNodes     = 9
	maxLogBytes  = 16 << 10 // printed for each node
)

// An Option changes the cluster that Start starts.
type Option func(*options)

type options struct {
	nodes int
	edits []func(*node.Config)
}

// Nodes sets the number of nodes, 1 to 9. The default is 1. A cluster needs 3 to keep working without its leader.
func Nodes(n int) Option { return func(o *options) { o.nodes = n } }

// Configure calls edit with the configuration of each node, before its first start. Don't change the addresses.
// Experimental.
func Configure(edit func(*node.Config)) Option {
	return func(o *options) { o.edits = append(o.edits, edit) }
}

// Cluster is a running cluster. Its nodes are numbered from 0, and keep their addresses when they restart.
//
// Any goroutine may call Client and the Addresses methods. The other methods end the test if they fail, so call them
// only from the test's goroutine.
type Cluster struct {
	t      testing.TB
	nodes  []*member
	client *client.Client
}

// Start starts a cluster, and waits until all its nodes are ready. The cluster stops when the test ends. If the test
// has failed, the ends of the nodes' logs are printed.
func Start(t testing.TB, opts ...Option) *Cluster {
	t.Helper()
	o := options{nodes: 1}
	for _, apply := range opts {
		apply(&o)
	}
	if o.nodes < 1 || o.nodes > maxNodes {
		t.Fatalf("choraletest: %d nodes: want 1 to %d", o.nodes, maxNodes)
	}

	addresses, release, err := ports.Reserve(o.nodes * portsPerNode)
	if err != nil {
		t.Fatalf("choraletest: %v", err)
	}
	t.Cleanup(release)

	c := &Cluster{t: t}
	dev := node.Dev{Nodes: o.nodes, Dir: t.TempDir(), Port: int(netip.MustParseAddrPort(addresses[0]).Port())}
	for _, config := range dev.Configs() {
		m := &member{config: config}
		m.config.LogOutput = &m.log
		m.config.ElectionTimeout = clusterElection
		if o.nodes == 1 {
			m.config.ElectionTimeout = singleElection
		}
		for _, edit := range o.edits {
			edit(&m.config)
		}
		c.nodes = append(c.nodes, m)
	}

	t.Cleanup(c.stop)
	c.Restart()
	c.client = c.Dial(client.Options{})
	return c
}

// Client returns a client for all nodes. Each call returns the same one. It is closed when the test ends.
func (c *Cluster) Client() *client.Client { return c.client }

// Dial returns a new client for all nodes. It is closed when the test ends, but you may close it earlier.
func (c *Cluster) Dial(o client.Options) *client.Client {
	c.t.Helper()
	if o.ConnectTimeout == 0 {
		o.ConnectTimeout = patience
	}

	out, err := client.Dial(c.Addresses(), o)
	if err != nil {
		c.t.Fatalf("choraletest: %v", err)
	}
	c.t.Cleanup(func() { out.Close() })
	return out
}

// Addresses returns the gRPC address of each node, as host:port.
func (c *Cluster) Addresses() (out []string) {
	for _, m := range c.nodes {
		out = append(out, m.config.API)
	}
	return out
}

// HTTPAddresses returns the HTTP address of each node, as host:port.
func (c *Cluster) HTTPAddresses() (out []string) {
	for _, m := range c.nodes {
		out = append(out, m.config.HTTP)
	}
	return out
}

// Leader waits until a running node leads, and returns its number.
func (c *Cluster) Leader() int {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()

	leads := func(m *member) bool {
		if m.kill == nil {
			return false
		}
		status, err := admin.New(c.client).Status(ctx, m.config.API)
		return err == nil && status.LeaderId == m.config.ID
	}

	for {
		if i := slices.IndexFunc(c.nodes, leads); i >= 0 {
			return i
		}
		if !wait.Sleep(ctx, pollEvery) {
			c.t.Fatalf("choraletest: no leader after %v: a majority of the nodes must run", patience)
		}
	}
}

// KillLeader kills the leader, and returns its number. It doesn't wait for the next election.
func (c *Cluster) KillLeader() int {
	c.t.Helper()
	i := c.Leader()
	c.Kill(i)
	return i
}

// Kill stops a node as if it had crashed: its clients get no more answers, and a leader doesn't hand over. The node
// keeps its files. Kill does nothing if the node isn't running.
func (c *Cluster) Kill(i int) {
	c.t.Helper()
	if err := c.nodes[i].stop(); err != nil {
		c.t.Fatalf("choraletest: node %s: %v", c.nodes[i].config.ID, err)
	}
}

// Restart starts all nodes that were killed, and waits until they are ready.
func (c *Cluster) Restart() {
	c.t.Helper()
	// One failure can keep the other nodes from ever becoming ready, so it ends the wait for all of them.
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	var starts []<-chan struct{}
	for _, m := range c.nodes {
		if m.kill == nil {
			starts = append(starts, m.start(fail))
		}
	}

	for _, ready := range starts {
		if !wait.For(ctx, ready) {
			c.t.Fatalf("choraletest: the nodes didn't become ready: %v", context.Cause(ctx))
		}
	}
}

func (c *Cluster) stop() {
	var all sync.WaitGroup
	for _, m := range c.nodes {
		all.Go(func() {
			if err := m.stop(); err != nil {
				c.t.Errorf("choraletest: node %s: %v", m.config.ID, err)
			}
		})
	}
	all.Wait()

	for _, m := range c.nodes {
		if c.t.Failed() {
			c.t.Logf("the log of node %s ends with:\n%s", m.config.ID, m.log.tail())
		}
	}
}

// member is a node of the cluster.
type member struct {
	config node.Config
	log    logBuffer
	kill   context.CancelCauseFunc // nil unless the node was started
	ended  chan error
}

// start runs the node in the background, and calls onEnd with the result. The channel is closed when the node is ready.
func (m *member) start(onEnd func(error)) <-chan struct{} {
	ctx, kill := context.WithCancelCause(context.Background())
	ready := make(chan struct{})
	ended := make(chan error, 1)
	m.kill = kill
	m.ended = ended

	config := m.config
	config.Serving = func(node.Addresses) { close(ready) }
	go func() {
		err := node.Run(ctx, config)
		onEnd(err)
		ended <- err
	}()
	return ready
}

// stop kills the node. It returns an error if the node has failed for another reason.
func (m *member) stop() error {
	if m.kill == nil {
		return nil
	}

	m.kill(node.ErrKilled)
	m.kill = nil
	if err := <-m.ended; !errors.Is(err, node.ErrKilled) && !node.NotMember(err) {
		return err
	}
	return nil
}

// logBuffer keeps the end of a log. It is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.text.Len() > maxLogBytes {
		l.text.ReadBytes('\n')
	}
	return l.text.Write(line)
}

func (l *logBuffer) tail() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}
