//go:build linux

package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"chorale/api"
	"chorale/client"
	clientadmin "chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/chaos/netns"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/check/judge"
	"chorale/jepsen/procs"

	"golang.org/x/sync/errgroup"
)

const (
	sampleEvery   = 100 * time.Millisecond
	sampleTimeout = time.Second
	// attachTries is how many times Cluster.attach asks a node for its status, so that a slow node has time to answer. A
	// refused connection still fails at once.
	attachTries = 6
)

// smallFiles lists flags that set small sizes, so that even a short run overflows the tip, merges
// files and takes snapshots.
var smallFiles = []string{
	"--segment-size", "128KiB", "--store-size", "128KiB", "--compact-fan-out", "4", "--tip-size", "1MiB",
	"--snapshot-size", "1MiB",
}

// slowVotes gives elections more time. On a busy machine, storing a vote through FUSE can take longer
// than the default timeout.
var slowVotes = []string{"--election-timeout", "1s"}

// Cluster is a running cluster. It is safe for concurrent use.
//
// The tool either starts the nodes, or attaches to an existing cluster. It then controls them only through hooks, which
// are the user's shell commands. An Effect compares the samples before and after a hook, to prove that it has worked.
type Cluster struct {
	Nodes  []*Node
	Client *client.Client // for any node
	Dialer traffic.Dialer // for all clients; it has a token if the nodes require TLS

	// operator is for the clients of single nodes. It has a node's certificate, because a node that isn't ready can't
	// check tokens.
	operator traffic.Dialer

	config  Config
	options Options
	network network
	procs   *procs.Cluster // nil if the cluster is attached

	clientPorts []int // on which clients reach the nodes

	programs  []*Program
	consumers []*consumer
	backups   []judge.Backup
	bucket    bucket
	extras    []*Node

	watch    context.Context // ends when the cluster is closed
	watching sync.WaitGroup
	unwatch  context.CancelFunc

	mu      sync.Mutex // guards what the watching goroutines have observed
	samples []judge.Sample
	latest  map[*Node]judge.Sample
	exits   []judge.Exit
}

// Open starts the cluster or attaches to it, and waits until all nodes are ready. Call Close, even after an error.
func Open(ctx context.Context, config Config, o Options) (c *Cluster, err error) {
	c = &Cluster{config: config, options: o, latest: map[*Node]judge.Sample{}}
	c.watch, c.unwatch = context.WithCancel(context.Background())
	if config.Attach != nil {
		err = c.attach(ctx)
	} else {
		err = c.launch(ctx)
	}
	if err != nil {
		return c, err
	}

	var addresses []string
	for _, n := range c.Nodes {
		addresses = append(addresses, n.proc.API)
		// HTTP has the next port by default. The tool doesn't know where an attached cluster really publishes it.
		c.clientPorts = append(c.clientPorts, portOf(n.proc.API), portOf(n.proc.API)+1, portOf(n.proc.HTTP))
		n.client, err = c.operator.Dial(n.proc.API)
		if err != nil {
			return c, err
		}
	}
	c.Client, err = c.Dialer.Dial(addresses...)
	if err != nil {
		return c, err
	}

	for _, n := range c.Nodes {
		if !c.attached() {
			c.watching.Go(func() { n.supervise(c.watch) })
		}
		c.watching.Go(func() { c.sample(c.watch, n) })
	}

	return c, c.AwaitStable(ctx)
}

func (c *Cluster) attached() bool { return c.config.Attach != nil }

// portOf returns the port of an address, or 0.
func portOf(address string) int {
	_, digits, _ := net.SplitHostPort(address)
	port, _ := strconv.Atoi(digits)
	return port
}

// AwaitStable waits until all nodes are ready, and their latest samples show that, too. An Effect starts from those
// samples, and must not mistake the end of an earlier fault for the effect of its own.
func (c *Cluster) AwaitStable(ctx context.Context) error {
	if err := c.AwaitReady(ctx); err != nil {
		return err
	}

	return admin.Eventually(ctx, func() error {
		leader := c.Leader()
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, n := range c.Nodes {
			if !c.latest[n].Ready {
				return fmt.Errorf("%s isn't ready, or doesn't answer within %v", n.Name, sampleTimeout)
			}
			if c.latest[n].Term != c.latest[leader].Term {
				return fmt.Errorf("%s doesn't follow a leader", n.Name)
			}
		}
		return nil
	})
}

// refuseWrapper returns an error if the binary is a script that runs the node as its child. Faults would hit only the
// script.
func (c *Cluster) refuseWrapper() (err error) {
	for _, n := range c.Nodes {
		pid := n.PID()
		isAPI := func(s socket) bool { return int(s.local.Port()) == portOf(n.proc.API) }
		if pid != 0 && len(descendants(pid)) > 0 && !slices.ContainsFunc(sockets(pid), isAPI) {
			_ = n.Pause() // or the script would exit, which looks like a crash
			signalDescendants(pid, syscall.SIGKILL)
			err = fmt.Errorf("%s runs the node as a child process, which faults can't reach: start chorale with exec",
				c.config.Binary)
		}
	}
	return err
}

// create makes a cluster of the empty nodes. It fails at once if one of them exits.
func (c *Cluster) create(ctx context.Context) error {
	all, ctx := errgroup.WithContext(ctx)
	for _, n := range c.Nodes {
		all.Go(func() error { return n.proc.AwaitReady(ctx, 0) })
	}
	all.Go(func() error {
		first := c.Nodes[0]
		args := []string{"init", "--nodes", fmt.Sprint(len(c.Nodes)), "--addr", first.proc.API, "--wait", "1h"}
		if c.procs.Certs != "" { // no token exists yet
			files := c.procs.Certs.Files(first.Name)
			args = append(args, "--tls-ca", files.CA, "--tls-cert", files.Cert, "--tls-key", files.Key)
		}
		_, err := c.command(ctx, args...)
		return err
	})
	return all.Wait()
}

func (c *Cluster) attach(ctx context.Context) error {
	a := c.config.Attach
	c.Dialer, c.operator = a.Dialer, a.Dialer
	all, err := a.Dialer.Dial(a.Addresses...)
	if err != nil {
		return err
	}
	defer all.Close()

	var statuses []*api.GetStatusResponse
	for _, address := range a.Addresses {
		s, err := clientadmin.New(all).Status(ctx, address)
		for tries := 1; err != nil && tries < attachTries; tries++ {
			s, err = clientadmin.New(all).Status(ctx, address)
		}
		if err != nil {
			return err
		}

		statuses = append(statuses, s)
		proc := &procs.Node{Name: s.NodeId, Host: procs.Host{API: address}}
		c.Nodes = append(c.Nodes, &Node{Name: s.NodeId, cluster: c, proc: proc})
		for _, m := range s.Members {
			c.clientPorts = append(c.clientPorts, portOf(m.ApiAddress), portOf(m.HttpAddress))
		}
	}
	return checkWholeCluster(a.Addresses, statuses)
}

// checkWholeCluster returns an error unless the addresses, whose nodes have sent the statuses, lead to each member of
// one cluster once. With two of three nodes, the target "all" would spare one, and nobody would read its messages.
func checkWholeCluster(addresses []string, statuses []*api.GetStatusResponse) error {
	given := map[string]string{} // the addresses, by node ID
	for i, s := range statuses {
		if s.ClusterId != statuses[0].ClusterId {
			return fmt.Errorf("%s and %s aren't in the same cluster: give --attach the nodes of one cluster",
				addresses[0], addresses[i])
		}
		if first, twice := given[s.NodeId]; twice {
			return fmt.Errorf("%s and %s are both the node %s: give --attach each node once", first, addresses[i], s.NodeId)
		}
		given[s.NodeId] = addresses[i]
	}

	for _, s := range statuses {
		for _, m := range s.Members {
			if given[m.NodeId] == "" {
				return fmt.Errorf("--attach lacks the member %s, so the run could neither break nor check that node: "+
					"add its API address, which it advertises as %s", m.NodeId, cmp.Or(m.ApiAddress, "unknown"))
			}
		}
	}
	return nil
}

// ownGroup puts a child process into its own process group. Ctrl-C then doesn't reach the child, so the
// run can still be judged.
func ownGroup() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// launch starts the nodes, makes a cluster of them, and creates the clients' token.
func (c *Cluster) launch(ctx context.Context) (err error) {
	if err := c.prepareNodes(); err != nil {
		return err
	}
	if err := c.secure(); err != nil {
		return err
	}
	for _, n := range c.Nodes {
		if err := n.start(); err != nil {
			return err
		}
	}

	if err := c.create(ctx); err != nil {
		return err
	}
	if err := c.refuseWrapper(); err != nil {
		return err
	}
	c.Dialer, err = traffic.DialerFor(ctx, c.procs)
	return err
}

// secure makes the nodes require TLS, as in production. An application's cluster stays without, because its commands
// need only addresses: a curl of an http:// URL, for example, must work.
func (c *Cluster) secure() error {
	if c.config.Application != nil {
		return nil
	}
	if err := c.procs.Secure(); err != nil {
		return err
	}

	o, err := c.Nodes[0].proc.ClientOptions()
	c.operator = traffic.Dialer{TLS: o.TLS}
	return err
}

func (c *Cluster) prepareNodes() error {
	o := c.options
	c.network.names = o.Names
	hosts, err := c.network.open(o.Nodes)
	if err != nil {
		return err
	}

	flags := smallFiles
	if o.FUSE {
		flags = slices.Concat(flags, slowVotes)
	}
	if o.Objects {
		more, err := c.bucket.open(c.network.ownIP())
		if err != nil {
			return err
		}
		flags = slices.Concat(flags, more)
	}

	flags = slices.Concat(flags, o.Flags)
	if hosts == nil { // without namespaces, the nodes share the loopback device
		c.procs, err = procs.New(c.config.Binary, o.Dir, o.Nodes, flags...)
	} else {
		var at []procs.Host
		for _, h := range hosts {
			at = append(at, procs.HostAt(h.Addr().String(), nil))
		}
		c.procs, err = procs.NewAt(c.config.Binary, o.Dir, at, flags...)
	}
	if err != nil {
		return err
	}

	for i, p := range c.procs.Nodes {
		n := &Node{Name: p.Name, cluster: c, proc: p}
		if hosts != nil {
			n.host = hosts[i]
		}
		c.Nodes = append(c.Nodes, n)
	}

	for _, n := range c.Nodes {
		if err := n.install(); err != nil {
			return err
		}
	}
	return nil
}

// install creates the node's data directory, and gives the node the settings that it has at every start.
func (n *Node) install() error {
	o := n.cluster.options
	var seeds []*procs.Node
	for _, other := range n.cluster.Nodes {
		seed := other.proc.Host
		if o.Names {
			_, port, _ := net.SplitHostPort(seed.Gossip)
			seed.Gossip = net.JoinHostPort(other.host.DomainName(), port)
		}
		seeds = append(seeds, &procs.Node{Host: seed})
	}
	n.proc.Rejoin(seeds...)
	if o.Names {
		n.proc.Flags = append(n.proc.Flags, "--advertise", n.host.DomainName())
		n.proc.Aliases = []string{n.host.DomainName()}
	}

	n.proc.Launch = func(cmd *exec.Cmd) error {
		if o.Objects {
			cmd.Env = append(cmd.Env, bucketKeys...)
		}
		return launch(n.host, cmd)
	}
	return os.MkdirAll(n.proc.Dir, 0o750)
}

// newNode prepares a node that isn't among c.Nodes, on the host that place returns. The node is down.
func (c *Cluster) newNode(name string, place func() (*netns.Host, error)) (n *Node, err error) {
	n = &Node{Name: name, cluster: c, downs: 1}
	n.host, err = place()
	if n.host != nil {
		n.proc = c.procs.NewNodeAt(name, procs.HostAt(n.host.Addr().String(), nil))
	} else if err == nil {
		n.proc, err = c.procs.NewNode(name)
	}
	if err != nil {
		return nil, err
	}
	return n, n.install()
}

// adopt gives a node from newNode a client and a supervisor. The caller must close the node.
func (c *Cluster) adopt(n *Node) (err error) {
	c.watching.Go(func() { n.supervise(c.watch) })
	n.client, err = c.operator.Dial(n.proc.API)
	return err
}

// Extras returns more nodes for the cluster. They are down and empty, and the caller must leave them so. Only one fault
// can use them at a time.
func (c *Cluster) Extras(count int) ([]*Node, error) {
	for len(c.extras) < count {
		n, err := c.newNode(fmt.Sprint("n", len(c.Nodes)+len(c.extras)+1), c.network.newHost)
		if err != nil {
			return nil, err
		}
		c.extras = append(c.extras, n)
		if err := c.adopt(n); err != nil {
			return nil, err
		}
	}

	for _, n := range c.extras {
		n.UseOther(c.Nodes[0].binary() != c.config.Binary)
	}
	return c.extras[:count], nil
}

// launch starts a process that dies with the tool. If h is nil, it uses the tool's own network.
func launch(h *netns.Host, cmd *exec.Cmd) error {
	cmd.SysProcAttr = ownGroup()
	if h != nil {
		return h.Start(cmd)
	}
	return netns.Start(cmd)
}

// Close kills the programs and the nodes that Open started, and unmounts the disks. Data directories and logs remain.
func (c *Cluster) Close() (err error) {
	c.unwatch()
	c.watching.Wait()

	for _, p := range c.programs {
		p.Kill()
	}
	for _, n := range slices.Concat(c.Nodes, c.extras) {
		err = errors.Join(err, n.close())
	}
	if c.Client != nil {
		c.Client.Close()
	}
	return errors.Join(err, c.bucket.server.Close(), c.network.close())
}

// Procs returns the names and addresses of the nodes, for clients.
func (c *Cluster) Procs() (out []*procs.Node) {
	for _, n := range c.Nodes {
		out = append(out, n.proc)
	}
	return out
}

// Others returns the nodes that aren't among the given ones.
func (c *Cluster) Others(nodes ...*Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(n *Node) bool { return slices.Contains(nodes, n) })
}

// Each calls f for all items, such as nodes, at the same time.
func Each[T any](list []T, f func(T) error) error {
	errs := make([]error, len(list))
	var all sync.WaitGroup
	for i, item := range list {
		all.Go(func() { errs[i] = f(item) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// AwaitReady waits until all nodes are ready.
func (c *Cluster) AwaitReady(ctx context.Context) error {
	return Each(c.Nodes, func(n *Node) error { return n.AwaitReady(ctx) })
}

// AwaitReady waits until the node is ready.
func (n *Node) AwaitReady(ctx context.Context) error {
	return admin.Eventually(ctx, func() error { return n.ready(ctx) })
}

func (n *Node) status(ctx context.Context) (*api.GetStatusResponse, error) {
	n.mu.Lock()
	hidden := n.hidden
	n.mu.Unlock()
	if hidden == "" {
		return clientadmin.New(n.client).Status(ctx, n.proc.API)
	}

	c, err := n.cluster.operator.Dial(hidden)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return clientadmin.New(c).Status(ctx, hidden)
}

func (n *Node) ready(ctx context.Context) error {
	s, err := n.status(ctx)
	if err == nil && s.NotReady != "" {
		err = errors.New(s.NotReady)
	}
	if err != nil {
		return fmt.Errorf("%s isn't ready: %w", n.Name, err)
	}
	return nil
}

// sample records a node's status until ctx ends. It reports once if the node refuses to run although no fault has given
// it a cause (mayRefuse).
func (c *Cluster) sample(ctx context.Context, n *Node) {
	reported := false
	wait.Until(ctx, sampleEvery, func() bool {
		limited, cancel := context.WithTimeout(ctx, sampleTimeout)
		defer cancel()

		// A fault may begin or end during the call, so check mayRefuse both before and after it.
		allowed := n.mayRefuse.Load()
		status, err := clientadmin.New(n.client).Status(limited, n.proc.API)
		if status.GetState() == refused && !allowed && !n.mayRefuse.Load() && !reported {
			reported = true
			c.recordExit(fmt.Sprintf("%s refuses to run: %s", n.Name, status.NotReady), false)
			c.options.Refused()
		}

		s := judge.Sample{
			Node: n.Name, State: status.GetState(), Ready: err == nil && status.NotReady == "",
			Term: status.GetRaftTerm(), LastSeq: status.GetLastSeq(),
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		s.At = c.options.Now()
		if ctx.Err() == nil {
			c.samples = append(c.samples, s)
			c.latest[n] = s
		}
		return false
	})
}

// Leader returns the node that reports being the leader, or nil. If several nodes do, it returns the one
// with the highest term.
func (c *Cluster) Leader() (leader *Node) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for n, s := range c.latest {
		if s.State == "leader" && s.Term >= c.latest[leader].Term {
			leader = n
		}
	}
	return leader
}

// Observations returns the status samples and exits so far.
func (c *Cluster) Observations() ([]judge.Sample, []judge.Exit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.samples), slices.Clone(c.exits)
}
