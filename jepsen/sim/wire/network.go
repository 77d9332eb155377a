// Package wire simulates the network between the processes of one test. Each direction of each link can be cut
// or slowed independently. Connections behave like TCP: dropped data is sent again, so bytes can arrive late
// but are never skipped.
//
// The package blocks only on timers, channels and condition variables, and never while it holds a lock. This lets
// virtual time advance inside a testing/synctest bubble.
package wire

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// resend is the time until lost data is sent again.
const resend = 200 * time.Millisecond

// link is one direction between two nodes.
type link struct {
	cut   bool
	extra time.Duration // added to the normal latency
	rng   *rand.Rand
}

// Network connects the nodes 0..n-1 and a machine with clients. Safe for concurrent use.
type Network struct {
	mu      sync.Mutex
	links   [][]link     // by sender, then by receiver; the last index is the clients' machine
	places  []place      // by address
	homes   []home       // by node
	mute    map[int]bool // nodes whose answers are lost
	arrival time.Time    // when all packets sent so far will have arrived
}

// place is a machine with an address. If dark is true, the machine has no power, so it doesn't even refuse connections.
type place struct {
	host *Host // nil if no process runs there
	dark bool
}

// home has the addresses of a node, as indexes into Network.places.
type home struct {
	next        int       // the address that the node gets at its next start
	now, before int       // its present and its previous address
	since       time.Time // when it first started at its present address
}

// New returns a network of n nodes without faults.
func New(n int, seed uint64) *Network {
	w := &Network{links: make([][]link, n+1), places: make([]place, n+1), homes: make([]home, n), mute: make(map[int]bool)}
	for i := range w.links {
		w.links[i] = make([]link, n+1)
		for j := range w.links[i] {
			w.links[i][j].rng = rand.New(rand.NewPCG(seed, uint64(i*(n+1)+j)))
		}
	}
	for i := range w.homes {
		w.homes[i] = home{next: i, now: i, before: i}
	}
	return w
}

// Cut drops everything from one node to another, including packets in flight.
func (w *Network) Cut(from, to int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.links[from][to].cut = true
}

// IsCut reports whether everything from one node to another is dropped.
func (w *Network) IsCut(from, to int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.links[from][to].cut
}

// Slow adds to the latency of one direction.
func (w *Network) Slow(from, to int, extra time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.links[from][to].extra = extra
}

// LoseAnswers drops everything that a node sends on incoming connections. The node still receives and serves requests,
// and its own calls succeed.
func (w *Network) LoseAnswers(node int, lost bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mute[node] = lost
}

// Heal restores every link.
func (w *Network) Heal() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := range w.links {
		for j := range w.links[i] {
			w.links[i][j].cut, w.links[i][j].extra = false, 0
		}
	}
}

// latency returns the latency of a packet sent now: between 50 µs and 1 ms on a healthy link.
func (w *Network) latency(from, to int) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := &w.links[from][to]
	d := 50*time.Microsecond + time.Duration(l.rng.Int64N(int64(950*time.Microsecond))) + l.extra
	if at := time.Now().Add(d); at.After(w.arrival) {
		w.arrival = at
	}
	return d
}

// Arrival returns the time when all packets sent so far will have arrived, including packets from stopped nodes.
func (w *Network) Arrival() time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.arrival
}

// Exchange swaps the addresses of two nodes. Both must be down.
func (w *Network) Exchange(a, b int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.homes[a].next, w.homes[b].next = w.homes[b].next, w.homes[a].next
}

const (
	// rumour is the longest time until every node knows a new address.
	rumour = 3 * time.Second
	// nodesTold is the number of steps in which a new address spreads, so that nodes learn it at different times.
	nodesTold = 3
)

// Find returns the address of node "to" as node "from" knows it. The address has no port and can be outdated.
func (w *Network) Find(from, to int) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := w.homes[to]
	if time.Since(h.since) < rumour*time.Duration(1+(from+to)%nodesTold)/nodesTold {
		return Address(h.before)
	}
	return Address(h.now)
}

// Address returns an address without a port. Node i starts at Address(i).
func Address(place int) string { return fmt.Sprintf("10.0.0.%d", place+1) }

// Attach connects a node's process to the network, and disconnects any older process at the same address. A process
// with a copy of the node's data directory gets an address that no other node knows. There can be only one copy.
func (w *Network) Attach(node int, isCopy bool) *Host {
	// Close needs w.mu, so the old host is closed after the unlock.
	var old *Host
	defer func() {
		if old != nil {
			old.Close(true)
		}
	}()

	w.mu.Lock()
	defer w.mu.Unlock()
	if h := &w.homes[node]; h.next != h.now && !isCopy {
		h.before = h.now
		h.now = h.next
		h.since = time.Now()
	}

	h := newHost(w, node, w.homes[node].now)
	if isCopy {
		h.place = len(w.homes)
	}
	old = w.places[h.place].host
	w.places[h.place] = place{host: h}
	return h
}

// Clients returns a host for clients. It can open connections but can't accept any.
func (w *Network) Clients() *Host { return newHost(w, len(w.homes), -1) }

// Host is one process's access to the network.
type Host struct {
	net   *Network
	node  int
	place int             // index of its address
	life  context.Context // ends when the process is disconnected
	end   context.CancelFunc

	unplugged atomic.Bool

	mu        sync.Mutex
	conns     []*conn
	listeners map[string]*listener // by port
}

func newHost(w *Network, node, place int) *Host {
	h := &Host{net: w, node: node, place: place, listeners: make(map[string]*listener)}
	h.life, h.end = context.WithCancel(context.Background())
	return h
}

// Close disconnects the process. Normally its peers get EOF. If power is true, Close simulates a power loss: the peers
// notice nothing until their data reaches the restarted machine, which resets the connection.
func (h *Host) Close(power bool) {
	h.net.mu.Lock()
	if h.place >= 0 && h.net.places[h.place].host == h {
		h.net.places[h.place] = place{dark: power}
	}
	h.net.mu.Unlock()

	h.end()
	h.mu.Lock()
	conns := h.conns
	h.conns = nil
	h.mu.Unlock()
	for _, c := range conns {
		c.close(!power)
	}
}

// Closed reports whether Close was called.
func (h *Host) Closed() bool { return h.life.Err() != nil }

// Unplug starts or stops dropping everything that a host from Network.Clients sends or receives. Heal doesn't undo it.
func (h *Host) Unplug(unplugged bool) { h.unplugged.Store(unplugged) }

// listener implements net.Listener.
type listener struct {
	host    *Host
	address addr
	dialed  chan *conn
	life    context.Context
	close   context.CancelFunc
}

// Address returns the address of the host, without a port.
func (h *Host) Address() string { return Address(h.place) }

// Listen returns the listener of a port, such as ":80".
func (h *Host) Listen(port string) net.Listener {
	l := &listener{host: h, address: addr(h.Address() + port), dialed: make(chan *conn, 128)}
	l.life, l.close = context.WithCancel(h.life)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.listeners[port] = l
	return l
}

func (h *Host) listener(port string) *listener {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.listeners[port]
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.dialed:
		return c, nil
	case <-l.life.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *listener) Close() error {
	l.close()
	return nil
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.address }

type addr string

// Network implements net.Addr.
func (addr) Network() string { return "tcp" }

// String implements net.Addr.
func (a addr) String() string { return string(a) }

// handshake is how long it takes to open a connection.
const handshake = time.Millisecond

// Dial connects to an address with a port. If nothing answers, it tries until ctx ends.
func (h *Host) Dial(ctx context.Context, address string) (net.Conn, error) {
	failed := func(err error) error { return &net.OpError{Op: "dial", Net: "tcp", Addr: addr(address), Err: err} }
	for {
		l, lost := h.net.find(h.node, address)
		lost = lost || h.unplugged.Load()
		wait := handshake
		if lost {
			wait = resend
		}

		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, failed(os.ErrDeadlineExceeded)
		case <-h.life.Done():
			return nil, failed(net.ErrClosed)
		}

		if lost {
			continue
		}
		if l != nil {
			if c := l.connect(h); c != nil {
				return c, nil
			}
		}
		return nil, failed(syscall.ECONNREFUSED)
	}
}

// find returns the listener at an address, or nil. The second result is true if a connection
// attempt would get no answer.
func (w *Network) find(from int, address string) (l *listener, lost bool) {
	ip, port, _ := strings.Cut(address, ":")
	port = ":" + port

	w.mu.Lock()
	defer w.mu.Unlock()
	for i, p := range w.places {
		if Address(i) != ip {
			continue
		}
		if p.host == nil {
			return nil, p.dark
		}
		to := p.host.node
		return p.host.listener(port), w.links[from][to].cut || w.links[to][from].cut || w.mute[to]
	}
	return nil, true
}

// connect returns the caller's end of a new connection, or nil if the listener is closed.
func (l *listener) connect(from *Host) *conn {
	caller := newConn(from, addr(from.Address()+":1"))
	callee := newConn(l.host, l.address)
	caller.peer, callee.peer = callee, caller
	callee.accepted = true
	if l.life.Err() != nil || !from.add(caller) || !l.host.add(callee) {
		return nil
	}

	select {
	case l.dialed <- callee:
		return caller
	default:
		return nil
	}
}

// add registers c, so that Host.Close closes it. The result is false if the host is already closed.
func (h *Host) add(c *conn) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.life.Err() == nil {
		h.conns = append(h.conns, c)
	}
	return h.life.Err() == nil
}

func (h *Host) remove(c *conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = slices.DeleteFunc(h.conns, func(other *conn) bool { return other == c })
}

// outcome says what happens to a packet.
type outcome int

const (
	arrives outcome = iota
	lost            // the sender tries again
	refused         // the machine doesn't know the connection
)

// reach returns what happens to a packet that is sent to c.
func (w *Network) reach(c *conn) outcome {
	w.mu.Lock()
	defer w.mu.Unlock()
	from, to := c.peer.host, c.host
	switch {
	case w.links[from.node][to.node].cut, w.mute[from.node] && c.peer.accepted, from.unplugged.Load(),
		to.unplugged.Load():
		return lost
	case to.life.Err() == nil:
		return arrives
	case to.place >= 0 && w.places[to.place].dark:
		return lost
	}
	return refused
}
