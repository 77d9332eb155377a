// Package membership discovers the nodes of a cluster by gossip, and decides how a node becomes and stays a member; see
// Step. It never changes the Raft configuration of a running cluster.
package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/internal/wait"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
)

// Member is a node that gossip knows.
type Member struct {
	ID     string
	State  string // alive, dead, left (shut down), drained or refused
	Gossip string // host:port
	Meta
}

func (m Member) alive() bool { return m.State == "alive" }

// Config configures Start.
type Config struct {
	ID        string
	Bind      string // host:port; port 0 means any free port
	Advertise string // host:port for the other nodes; "" means the bound address
	// AdvertiseIP, if not "", replaces a lookup of the name in Advertise. If it is a loopback address, Start looks for an
	// address that other machines can reach.
	AdvertiseIP string
	Meta        Meta

	// Keys are AES keys. The first one encrypts, and all decrypt. Without keys, gossip is plain text.
	Keys [][]byte
	// AcceptPlaintext and SendPlaintext let a running cluster turn on encryption in steps.
	AcceptPlaintext, SendPlaintext bool

	Seeds []string // host:port of nodes to contact
	// Save is called with the gossip addresses of all known nodes whenever the addresses change. Pass them as Seeds
	// after a restart.
	Save func(addresses []string) error
	// Conflict is called when another process gossips under this node's ID. That may be this node's previous process,
	// if gossip hasn't noticed yet that it has ended.
	Conflict func()
	// Accepted, if not nil, returns a wrapper for each incoming connection. It must not block.
	Accepted func(net.Conn) net.Conn
	Log      hclog.Logger
}

const (
	// An isolated node contacts its seeds once per round. A node that isn't isolated contacts them once per seedEvery,
	// which reunites the cluster after a network partition.
	round     = time.Second
	seedEvery = 30 * time.Second

	updateWait  = time.Second            // for changed metadata to be sent
	reclaimWait = 5 * time.Second        // before a dead node's ID can be reused at another address
	leaveWait   = 500 * time.Millisecond // for the other nodes to hear that this one leaves
	answerWait  = 2 * time.Second        // for a node to answer
	lookupWait  = 10 * time.Second       // for DNS
	silentWait  = 5 * time.Second        // before a warning about a seed, which may be starting, too
)

// Gossip exchanges metadata with the other nodes. It is safe for concurrent use.
type Gossip struct {
	config  Config
	list    *memberlist.Memberlist
	keyring *memberlist.Keyring // nil without encryption
	address string
	started time.Time

	unresolved sync.Map // the keys are the addresses that Run has warned about
	silent     sync.Map // the same, for seeds that don't answer

	// updating is held while changed metadata is being sent, so a concurrent Update waits for the send, too. Otherwise
	// the caller could shut the node down, and memberlist would drop the unsent update.
	updating sync.Mutex

	// memberlist holds its own locks while it runs the callbacks, and the callbacks lock mu. To avoid a deadlock,
	// never call memberlist while holding mu.
	mu      sync.Mutex
	meta    Meta
	members map[string]Member // without this node
	// moved holds the nodes that were seen at a new address while g.members still has the old address. memberlist
	// keeps the old address for a while, even if the node has restarted elsewhere.
	moved   map[string]Member
	refused map[string]Member // by gossip name; see Refused
	changed chan struct{}     // closed at the next change
}

// Start binds the address and begins to gossip. The caller must call Run, and Close at the end.
func Start(c Config) (*Gossip, error) {
	g := &Gossip{
		config:  c,
		started: time.Now(),
		meta:    c.Meta,
		refused: map[string]Member{},
		members: map[string]Member{},
		moved:   map[string]Member{},
		changed: make(chan struct{}),
	}
	if _, err := c.Meta.Encode(); err != nil {
		return nil, err
	}

	m := memberlist.DefaultLANConfig()
	m.Name = c.ID
	if c.Meta.Refusal != "" { // a healthy process may gossip under the plain ID
		m.Name = fmt.Sprintf("%s/%x", c.ID, c.Meta.StartID)
	}

	var err error
	m.BindAddr, m.BindPort, err = resolve(c.Bind)
	if err != nil {
		return nil, fmt.Errorf("gossip: listen on %s: %w", c.Bind, err)
	}
	m.AdvertisePort = m.BindPort
	if c.Advertise != "" {
		address := c.Advertise
		if _, port, err := net.SplitHostPort(address); err == nil && c.AdvertiseIP != "" {
			address = net.JoinHostPort(c.AdvertiseIP, port)
		}
		m.AdvertiseAddr, m.AdvertisePort, err = resolve(address)
		if err != nil {
			return nil, fmt.Errorf("gossip: advertise %s: %w", c.Advertise, err)
		}
		m.AdvertiseAddr = c.outward(m.AdvertiseAddr, m.BindAddr)
	}

	m.SuspicionMult = 6 // so that nodes on busy machines aren't declared dead
	m.ProbeTimeout = time.Second
	m.ProbeInterval = 2 * time.Second
	m.DeadNodeReclaimTime = reclaimWait
	m.TCPTimeout = answerWait

	d := delegate{g}
	m.Delegate = d
	m.Events = d
	m.Conflict = d
	m.Logger = c.Log.StandardLogger(&hclog.StandardLoggerOptions{InferLevels: true})

	if err := c.encrypt(m); err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	g.keyring = m.Keyring

	t, err := bind(m.BindAddr, m.BindPort)
	if err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	m.Transport = t
	if m.BindPort == 0 {
		m.BindPort, m.AdvertisePort = t.port(), t.port()
	}
	t.guarded = len(c.Keys) > 0 && !c.AcceptPlaintext
	t.start(c.Accepted, g.isNode)

	g.list, err = memberlist.Create(m)
	if err != nil {
		t.Shutdown()
		return nil, fmt.Errorf("gossip: %w", err)
	}
	g.address = g.list.LocalNode().Address()
	return g, nil
}

// resolve returns the IP address and port of host:port.
func resolve(hostPort string) (ip string, port int, err error) {
	a, err := net.ResolveTCPAddr("tcp", hostPort)
	if err != nil {
		return "", 0, err
	}
	if a.IP == nil {
		return "0.0.0.0", a.Port, nil
	}
	return a.IP.String(), a.Port, nil
}

// outward returns the IP address to advertise. That is normally ip. But if the advertised host name resolves to
// a loopback address, outward looks for a routable address. This happens on Debian, where a host's own name
// resolves to 127.0.1.1.
func (c Config) outward(ip, bind string) string {
	host, _, _ := net.SplitHostPort(c.Advertise)
	bound := net.ParseIP(bind)
	if host == ip || host == "localhost" || !net.ParseIP(ip).IsLoopback() || bound.IsLoopback() {
		return ip
	}
	if !bound.IsUnspecified() {
		return bind
	}

	const anywhere = "192.0.2.1:9" // an address on another network, reserved for documentation
	for _, a := range append(slices.Clone(c.Seeds), anywhere) {
		conn, err := net.DialTimeout("udp", a, answerWait) // sends nothing, but selects a local address
		if err != nil {
			continue
		}
		from := conn.LocalAddr().(*net.UDPAddr).IP
		conn.Close()
		if !from.IsLoopback() {
			return from.String()
		}
	}
	return ip
}

// Address returns the gossip address that the other nodes use.
func (g *Gossip) Address() string { return g.address }

// Run contacts the seeds periodically until ctx ends. Then it tells the other nodes that this node is leaving.
func (g *Gossip) Run(ctx context.Context) error {
	tick := time.Tick(round)
	var saved []string
	var contacts sync.WaitGroup
	defer contacts.Wait()
	contacts.Go(func() { g.keepContact(ctx) })

	for ctx.Err() == nil {
		if known := g.known(); len(known) > 0 && !slices.Equal(known, saved) {
			if err := g.config.Save(known); err != nil {
				g.config.Log.Warn("can't save the addresses of the other nodes", "error", err)
			}
			saved = known
		}
		wait.For(ctx, tick)
	}

	if err := g.list.Leave(leaveWait); err != nil {
		g.config.Log.Debug("can't tell the other nodes that this one is leaving", "error", err)
	}
	return nil
}

// keepContact contacts the seeds whenever that is due, until ctx ends.
func (g *Gossip) keepContact(ctx context.Context) {
	var contacted time.Time
	for tick := time.Tick(round); ctx.Err() == nil; wait.For(ctx, tick) {
		if g.list.NumMembers() == 1 || time.Since(contacted) > seedEvery {
			g.contact(ctx)
			contacted = time.Now()
		}
	}
}

// Close stops gossiping at once.
func (g *Gossip) Close() error { return g.list.Shutdown() }

// contact exchanges state with all seeds at the same time, because old addresses of nodes may drop packets. It returns
// after the slowest exchange. If a name doesn't resolve, it may be that of a known node, so contact calls those.
func (g *Gossip) contact(ctx context.Context) {
	alone := g.list.NumMembers() == 1
	var all sync.WaitGroup
	defer all.Wait()

	var fallback sync.Once
	for _, seed := range slices.Compact(slices.Sorted(slices.Values(g.config.Seeds))) {
		all.Go(func() {
			addresses, err := g.lookup(ctx, seed)
			if err != nil {
				g.config.Log.Debug("a seed has no address", "address", seed, "error", err)
				if ctx.Err() == nil {
					fallback.Do(func() { addresses = g.known() })
				}
			}
			for _, a := range addresses {
				all.Go(func() { g.exchange(a, alone) })
			}
		})
	}
}

// exchange exchanges state with the node at an address. A node that was alone does so twice. The other node ignores
// the first message if it remembers that this node has stopped. This node learns that from the answer, and objects
// in the second message.
func (g *Gossip) exchange(address string, alone bool) {
	_, err := g.list.Join([]string{address})
	if err == nil && alone {
		_, err = g.list.Join([]string{address})
	}
	if err != nil {
		g.config.Log.Debug("a seed didn't answer", "address", address, "error", err)
		g.warnSilent(address, err)
	}
}

// warnSilent warns once per address if an empty node finds no other node. Often, --join has the port of the API.
func (g *Gossip) warnSilent(address string, err error) {
	searching := !g.config.Meta.HasData && len(g.known()) == 0
	if !searching || time.Since(g.started) < silentWait {
		return
	}

	if _, warned := g.silent.LoadOrStore(address, nil); !warned {
		err = cmp.Or(errors.Unwrap(err), err) // memberlist wraps it in a list of several lines
		g.config.Log.Warn("an address in --join doesn't answer gossip: check that the node runs, "+
			"and that this is its gossip port (7073 by default)", "address", address, "error", err)
	}
}

// lookup resolves the host of an address. Unlike memberlist's own lookup it can be canceled. It warns
// once if the name doesn't resolve.
func (g *Gossip) lookup(ctx context.Context, address string) ([]string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, lookupWait)
	defer cancel()
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		if _, warned := g.unresolved.LoadOrStore(address, nil); !warned && !errors.Is(err, context.Canceled) {
			g.config.Log.Warn("waiting for a host name in --join to resolve", "address", address, "error", err)
		}
		return nil, err
	}

	g.unresolved.Delete(address)
	for i, ip := range ips {
		ips[i] = net.JoinHostPort(ip, port)
	}
	return ips, nil
}

// known returns the gossip addresses of the other nodes. A node that has moved has two. memberlist can keep the old one
// for half a minute, and the other nodes may move in that time, too.
func (g *Gossip) known() (addresses []string) {
	for _, m := range g.Members() {
		addresses = append(addresses, m.Gossip)
		if moved, ok := g.Moved(m.ID); ok {
			addresses = append(addresses, moved.Gossip)
		}
	}
	return addresses
}

// Update changes this node's metadata. It waits up to a second for the change to be sent.
func (g *Gossip) Update(m Meta) error {
	if _, err := m.Encode(); err != nil {
		return err
	}

	g.updating.Lock()
	defer g.updating.Unlock()
	g.mu.Lock()
	same := g.meta == m
	g.meta = m
	g.mu.Unlock()

	if same {
		return nil
	}
	if err := g.list.UpdateNode(updateWait); err != nil {
		g.config.Log.Debug("changed metadata will be sent later", "error", err)
	}
	return nil
}

// Self returns this node.
func (g *Gossip) Self() Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return Member{ID: g.config.ID, State: "alive", Gossip: g.address, Meta: g.meta}
}

// Member returns the node with this ID, which may be this node.
func (g *Gossip) Member(id string) (Member, bool) {
	if id == g.config.ID {
		return g.Self(), true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok := g.members[id]
	return m, ok
}

// Moved returns the second record of a node that gossip has seen at two addresses. Member returns the first record.
// Gossip can't tell which address is current.
func (g *Gossip) Moved(id string) (Member, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	m, ok := g.moved[id]
	return m, ok
}

// Members returns all other nodes, including dead ones, sorted by ID.
func (g *Gossip) Members() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.SortedFunc(maps.Values(g.members), func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
}

// Refused returns the running processes that have a Meta.Refusal and another ID than this node. They aren't among the
// Members, and gossip under names of their own, because a healthy process may have the same ID.
func (g *Gossip) Refused() []Member {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.SortedFunc(maps.Values(g.refused), func(a, b Member) int { return cmp.Compare(a.StartID, b.StartID) })
}

// Changed returns a channel that is closed when another node changes.
func (g *Gossip) Changed() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.changed
}

// notify wakes the callers of Changed. The caller must hold g.mu.
func (g *Gossip) notify() {
	close(g.changed)
	g.changed = make(chan struct{})
}

// set records what memberlist reports about another node. The state is "alive" or "dead".
func (g *Gossip) set(n *memberlist.Node, state string) {
	id, _, _ := strings.Cut(n.Name, "/")
	if id == g.config.ID {
		return
	}

	meta, err := DecodeMeta(n.Meta)
	if err != nil {
		g.config.Log.Warn("ignoring a process in the gossip that is not a Chorale node", "name", n.Name, "address",
			n.Address(), "error", err)
		return
	}

	switch {
	case state == "dead" && meta.Drained:
		state = "drained"
	case state == "dead" && meta.Ending:
		state = "left"
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if meta.Refusal != "" {
		delete(g.refused, n.Name)
		if state == "alive" {
			g.refused[n.Name] = Member{ID: id, State: "refused", Gossip: n.Address(), Meta: meta}
		}
		g.notify()
		return
	}

	g.members[n.Name] = Member{ID: n.Name, State: state, Gossip: n.Address(), Meta: meta}
	if g.moved[n.Name].Gossip == n.Address() {
		delete(g.moved, n.Name)
	}
	forgetReused(g.members, g.meta)
	g.notify()
}

// forgetReused clears a dead node's address if a running node now uses that address.
func forgetReused(members map[string]Member, self Meta) {
	used := map[string]bool{self.API: true, self.HTTP: true, self.Raft: true}
	for _, m := range members {
		if m.alive() {
			used[m.API], used[m.HTTP], used[m.Raft] = true, true, true
		}
	}

	for id, m := range members {
		if m.alive() {
			continue
		}
		for _, a := range []*string{&m.API, &m.HTTP, &m.Raft} {
			if used[*a] {
				*a = ""
			}
		}
		members[id] = m
	}
}

// delegate implements the interfaces through which memberlist calls back.
type delegate struct{ g *Gossip }

func (d delegate) NodeMeta(int) []byte {
	d.g.mu.Lock()
	defer d.g.mu.Unlock()
	b, err := d.g.meta.Encode()
	if err != nil {
		panic(err) // Start and Update have checked it
	}
	return b
}

func (d delegate) NotifyJoin(n *memberlist.Node)   { d.g.set(n, "alive") }
func (d delegate) NotifyUpdate(n *memberlist.Node) { d.g.set(n, "alive") }

// NotifyLeave is called after a crash and after a clean shutdown. Meta.Ending tells them apart.
func (d delegate) NotifyLeave(n *memberlist.Node) { d.g.set(n, "dead") }

// NotifyConflict is called when a node is seen at another address: it has moved, or two processes
// have its ID. A process of another cluster is ignored.
func (d delegate) NotifyConflict(existing, other *memberlist.Node) {
	g := d.g
	if existing.Name == g.config.ID {
		g.config.Conflict()
		return
	}

	meta, err := DecodeMeta(other.Meta)
	if err != nil {
		return
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	before := g.moved[other.Name]
	if meta.Cluster != noCluster && g.meta.Cluster != noCluster && meta.Cluster != g.meta.Cluster {
		if before.StartID == meta.StartID { // it was empty, and has joined another cluster
			delete(g.moved, other.Name)
			g.notify()
		}
		return
	}

	if before.StartID != meta.StartID {
		g.config.Log.Info("a node's address has changed", "id", existing.Name, "before", existing.Address(), "now",
			other.Address())
	} else if joined := before.Cluster == noCluster && meta.Cluster != noCluster; !joined {
		return // messages arrive in any order, so this one may be older
	}

	g.moved[other.Name] = Member{ID: other.Name, State: "alive", Gossip: other.Address(), Meta: meta}
	g.notify()
}

// The node exchanges nothing but its metadata.
func (delegate) NotifyMsg([]byte)                {}
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }
func (delegate) LocalState(bool) []byte          { return nil }
func (delegate) MergeRemoteState([]byte, bool)   {}
