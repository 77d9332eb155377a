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
	"slices"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/node"
	"chorale/node/internal/nodetest"
)

const (
	pollEvery = 20 * time.Millisecond
	// A single node can't lose an election, so it uses the shortest timeout. Several nodes must tolerate a busy machine.
	singleElection, clusterElection = 200 * time.Millisecond, 500 * time.Millisecond

	maxNodes    = 9
	maxLogBytes = 16 << 10 // printed for each node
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

	c := &Cluster{t: t}
	for _, n := range nodetest.NewCluster(t, o.nodes) {
		m := &member{Node: n}
		m.Config.LogOutput = &m.log
		m.Config.ElectionTimeout = clusterElection
		if o.nodes == 1 {
			m.Config.ElectionTimeout = singleElection
		}
		for _, edit := range o.edits {
			edit(&m.Config)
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
		o.ConnectTimeout = nodetest.Patience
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
		out = append(out, m.Config.API)
	}
	return out
}

// HTTPAddresses returns the HTTP address of each node, as host:port.
func (c *Cluster) HTTPAddresses() (out []string) {
	for _, m := range c.nodes {
		out = append(out, m.Config.HTTP)
	}
	return out
}

// Leader waits until a running node leads, and returns its number.
func (c *Cluster) Leader() int {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), nodetest.Patience)
	defer cancel()

	leads := func(m *member) bool {
		if !m.Started() {
			return false
		}
		status, err := admin.New(c.client).Status(ctx, m.Config.API)
		return err == nil && status.LeaderId == m.Config.ID
	}

	for {
		if i := slices.IndexFunc(c.nodes, leads); i >= 0 {
			return i
		}
		if !wait.Sleep(ctx, pollEvery) {
			c.t.Fatalf("choraletest: no leader after %v: a majority of the nodes must run", nodetest.Patience)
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
		c.t.Fatalf("choraletest: node %s: %v", c.nodes[i].Config.ID, err)
	}
}

// Restart starts all nodes that were killed, and waits until they are ready.
func (c *Cluster) Restart() {
	c.t.Helper()
	var started []*nodetest.Node
	for _, m := range c.nodes {
		if !m.Started() {
			m.Start()
			started = append(started, m.Node)
		}
	}
	nodetest.AwaitReady(started...)
}

func (c *Cluster) stop() {
	var all sync.WaitGroup
	for _, m := range c.nodes {
		all.Go(func() {
			if err := m.stop(); err != nil {
				c.t.Errorf("choraletest: node %s: %v", m.Config.ID, err)
			}
		})
	}
	all.Wait()

	for _, m := range c.nodes {
		if c.t.Failed() {
			c.t.Logf("the log of node %s ends with:\n%s", m.Config.ID, m.log.tail())
		}
	}
}

// member is a node of the cluster.
type member struct {
	*nodetest.Node
	log logBuffer
}

// stop kills the node. It returns an error if the node has failed for another reason.
func (m *member) stop() error {
	if err := m.Kill(); !node.NotMember(err) {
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
