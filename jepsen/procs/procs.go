// Package procs runs a cluster of real processes, for tests and the demo. The nodes run on loopback, or on hosts
// that the caller provides.
package procs

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/wait"

	"github.com/gofrs/flock"
)

const (
	// Each node needs ports for the API, HTTP, Raft and gossip.
	portsPerNode = 4
	pollEvery    = 20 * time.Millisecond
)

// Host says where a node runs.
type Host struct {
	API, HTTP, Raft, Gossip string // addresses
	// Launch starts a process on the host. If it is nil, (*exec.Cmd).Start is used.
	Launch func(*exec.Cmd) error
}

// HostAt returns a host with its own IP address, on which a node uses the default ports.
func HostAt(ip string, launch func(*exec.Cmd) error) Host {
	at := func(port string) string { return net.JoinHostPort(ip, port) }
	return Host{API: at("7070"), HTTP: at("7071"), Raft: at("7072"), Gossip: at("7073"), Launch: launch}
}

func loopback(n int) ([]Host, error) {
	ports, err := FreePorts(n * portsPerNode)
	if err != nil {
		return nil, err
	}

	var out []Host
	for p := range slices.Chunk(ports, portsPerNode) {
		out = append(out, Host{API: p[0], HTTP: p[1], Raft: p[2], Gossip: p[3]})
	}
	return out, nil
}

// Cluster is a set of nodes that start with the same binary and flags, and keep their files in one directory.
type Cluster struct {
	Nodes []*Node
	Certs certs.Dir // set by Secure

	binary, dir string
	flags       []string
}

// New prepares a cluster of n nodes on loopback, with data directories and logs in dir. The flags are passed to
// `chorale serve`. Call Start to start the nodes.
func New(binary, dir string, n int, flags ...string) (*Cluster, error) {
	hosts, err := loopback(n)
	if err != nil {
		return nil, err
	}
	return NewAt(binary, dir, hosts, flags...)
}

// NewAt is like New, with one node on each of the hosts.
func NewAt(binary, dir string, hosts []Host, flags ...string) (*Cluster, error) {
	if _, err := os.Stat(binary); err != nil {
		return nil, fmt.Errorf("%w (run make build first)", err)
	}

	c := &Cluster{binary: binary, dir: dir, flags: flags}
	for i, h := range hosts {
		n := c.NewNodeAt(fmt.Sprintf("n%d", i+1), h)
		n.bootstrap = len(hosts)
		c.Nodes = append(c.Nodes, n)
	}

	if len(hosts) > 1 {
		for _, n := range c.Nodes {
			n.Join(c.Nodes...)
		}
	}
	return c, nil
}

// NewNode prepares a node on loopback that joins the cluster when it is started. It isn't added to Nodes.
func (c *Cluster) NewNode(name string) (*Node, error) {
	hosts, err := loopback(1)
	if err != nil {
		return nil, err
	}
	return c.NewNodeAt(name, hosts[0]), nil
}

// NewNodeAt is like NewNode, but on host h.
func (c *Cluster) NewNodeAt(name string, h Host) *Node {
	data := filepath.Join(c.dir, name)
	n := &Node{
		Name:    name,
		Host:    h,
		Dir:     data,
		LogFile: data + ".log",
		Binary:  c.binary,
		Flags:   slices.Clone(c.flags),
		certs:   c.Certs,
	}
	n.Join(c.Nodes...)
	return n
}

func (c *Cluster) Stop() { Stop(c.Nodes...) }

// PrintLogs prints the last lines of each node's log.
func (c *Cluster) PrintLogs(w io.Writer) {
	for _, n := range c.Nodes {
		if end, err := n.lastLines(15); err == nil {
			fmt.Fprintf(w, "\n--- end of the log of %s\n%s\n", n.Name, end)
		}
	}
}

// Start starts all nodes and waits until they are ready and have a leader.
func (c *Cluster) Start(ctx context.Context) error {
	for _, n := range c.Nodes {
		if err := n.Start(); err != nil {
			return err
		}
	}

	for _, n := range c.Nodes {
		if err := n.AwaitReady(ctx, 0); err != nil {
			return err
		}
	}

	_, err := c.Leader(ctx)
	return err
}

// Dial returns a client that uses only the given nodes. It connects to a random node first.
// It waits for a connection without a time limit, because the nodes may be down or still starting.
func Dial(nodes ...*Node) (_ *client.Client, err error) {
	var o client.Options
	if len(nodes) > 0 {
		if o, err = nodes[0].ClientOptions(); err != nil {
			return nil, err
		}
	}
	o.Nodes = client.GivenOnly
	o.ConnectTimeout = -1
	o.GiveUpAfter = -1              // a test that asks a stopped node wants to know at once
	o.OnWait = func(client.Wait) {} // faults cause waits

	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.API)
	}
	return client.Dial(addrs, o)
}

// Leader waits for a node that reports being the leader.
func (c *Cluster) Leader(ctx context.Context) (*Node, error) {
	all, err := Dial(c.Nodes...)
	if err != nil {
		return nil, err
	}
	defer all.Close()

	tick := time.Tick(pollEvery)
	for {
		for _, n := range c.Nodes {
			if !n.Running() {
				continue
			}
			if s, err := admin.New(all).Status(ctx, n.API); err == nil && s.State == "leader" {
				return n, nil
			}
		}
		if !wait.For(ctx, tick) {
			return nil, fmt.Errorf("no leader: %w", ctx.Err())
		}
	}
}

// Build compiles chorale and passes ldflags to the linker. It uses the same flags as `make build`, to
// share the build cache.
func Build(binary, ldflags string) error {
	if err := os.MkdirAll(filepath.Dir(binary), 0o755); err != nil {
		return fmt.Errorf("build chorale: %w", err)
	}

	// Concurrent go commands would each compile the same packages. With the lock, only the first one does.
	lock := flock.New(filepath.Join(os.TempDir(), fmt.Sprintf("chorale-build-%d.lock", os.Getuid())))
	if err := lock.Lock(); err != nil {
		return fmt.Errorf("build chorale: %w", err)
	}
	defer lock.Unlock()

	// Unlike go build, go run keeps the linked program in the build cache. Here it passes that file to cp.
	// A version from git would be so long that tables break their lines, which tests don't expect.
	const program = "chorale/cmd/chorale"
	build := exec.Command("go", "run", "-exec", "cp", "-trimpath", "-buildvcs=false",
		"-ldflags", "-s -w "+ldflags, program, binary)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build chorale: %w\n%s", err, out)
	}
	return nil
}
