package node_test

import (
	"bytes"
	"strings"
	"sync"
	"testing"

	"chorale/internal/must"
	"chorale/internal/ports"
	. "chorale/node"
	"chorale/node/internal/nodetest"
)

// testLog collects the log of the nodes. It is printed if the test fails.
type testLog struct {
	t  testing.TB
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *testLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *testLog) dumpIfFailed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.t.Failed() {
		l.t.Log(l.b.String())
	}
}

func (l *testLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func (l *testLog) says(what string) bool { return strings.Contains(l.String(), what) }

// newLog returns a log that is printed when the test ends, if it has failed.
func newLog(t testing.TB) *testLog {
	log := &testLog{t: t}
	t.Cleanup(log.dumpIfFailed)
	return log
}

func logOf(c Config) *testLog { return c.LogOutput.(*testLog) }

func freeAddresses(t *testing.T, n int) []string {
	t.Helper()
	out, _, err := ports.Reserve(n)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// single configures a single-node cluster on free ports.
func single(t testing.TB, dir string) Config {
	c := DefaultConfig()
	c.ID = "solo"
	c.Dir = dir
	c.BootstrapExpect = 1
	c.LogLevel = "debug"
	free := "127.0.0.1:0"
	c.API = free
	c.HTTP = free
	c.Raft = free
	c.Gossip = free
	c.LogOutput = newLog(t)
	return c
}

// boot starts a node and waits until it is ready. The node stops with the test, or when stop is called.
func boot(t testing.TB, c Config) (a Addresses, stop func() error) {
	t.Helper()
	n := nodetest.New(t, c)
	bringUp(n)
	return n.At, n.Stop
}

var firstNodes = []string{"n1", "n2", "n3"}

// threeNodes starts a cluster, and returns its nodes by their IDs. They keep their addresses when they restart.
func threeNodes(t *testing.T, edits ...func(*Config)) map[string]*nodetest.Node {
	t.Helper()
	nodes := nodetest.NewCluster(t, len(firstNodes))
	byID := map[string]*nodetest.Node{}
	for _, n := range nodes {
		n.Config.AllowAnonymous = false
		n.Config.LogLevel = "debug"
		n.Config.LogOutput = newLog(t)
		for _, edit := range edits {
			edit(&n.Config)
		}
		byID[n.Config.ID] = n
	}

	bringUp(nodes...)
	return byID
}

// newcomer returns a node with an empty data directory and free ports, which joins the seeds when it is started.
func newcomer(t *testing.T, id string, seeds []string, edits ...func(*Config)) *nodetest.Node {
	c := single(t, t.TempDir())
	c.ID, c.Join, c.BootstrapExpect = id, seeds, 0
	c.ElectionTimeout = DevElectionTimeout
	for _, edit := range edits {
		edit(&c)
	}
	return nodetest.New(t, c)
}

// bringUp starts nodes, and waits until they are ready.
func bringUp(nodes ...*nodetest.Node) {
	for _, n := range nodes {
		n.Start()
	}
	nodetest.AwaitReady(nodes...)
}

// shutDown stops nodes one after the other, and ends the test if one returns an error.
func shutDown(t *testing.T, nodes ...*nodetest.Node) {
	t.Helper()
	for _, n := range nodes {
		must.OK(t, n.Stop())
	}
}

// ends waits until a node ends by itself, and returns its error.
func ends(t *testing.T, n *nodetest.Node) string {
	t.Helper()
	err := n.AwaitEnd()
	if err == nil {
		t.Fatalf("%s ended without an error", n.Config.ID)
	}
	return err.Error()
}
