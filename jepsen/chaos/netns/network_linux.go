package netns

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// prefix is the length of the netmask. A network has the addresses 10.77.NUMBER.0/24.
	prefix = 24
	// maxNetworks is the number of distinct network numbers. When all have been used, the numbers are reused.
	maxNetworks = 250
	// maxAddresses limits the addresses in a network. The old addresses of hosts that have moved count too.
	maxAddresses = 250
)

// networks counts the networks. Each has its own devices and addresses, so several can exist at the same time.
var networks atomic.Int32

// noHost is an unused hardware address. Packets sent there are lost silently, as if a cable were unplugged.
var noHost = net.HardwareAddr{0x02, 0xff, 0, 0, 0, 0}

// Network is a bridge with hosts. Each host has a static neighbour table. To drop packets from A to B, A's
// entry for B gets a wrong hardware address. This needs neither packet filters nor traffic control. Use a
// Network from one goroutine.
type Network struct {
	fatal     func(...any)
	number    byte
	clients   *Host
	hosts     []*Host // clients first
	cut       map[[2]*Host]bool
	relay     *relay // nil until the first call of Delay
	addresses int    // number of addresses assigned so far
}

// New creates a network. The program must have called Enter. If New or a later change to the network fails, fatal is
// called. That function must not return. Tests pass t.Fatal.
func New(fatal func(...any)) *Network {
	number := (networks.Add(1)-1)%maxNetworks + 1
	n := &Network{fatal: fatal, number: byte(number), cut: map[[2]*Host]bool{}}

	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	n.must(err, "netlink")
	n.clients = &Host{network: n, name: "clients", handle: handle}
	n.assign(n.clients)
	n.hosts = append(n.hosts, n.clients)

	attrs := netlink.NewLinkAttrs()
	attrs.Name = n.bridge()
	attrs.HardwareAddr = n.clients.hardware
	n.must(n.clients.handle.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}), "create a bridge")
	n.clients.attach(n.bridge())
	return n
}

// must calls n.fatal if err is not nil. The other arguments describe the step that failed.
func (n *Network) must(err error, format string, args ...any) {
	if err != nil {
		n.fatal(fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), err))
	}
}

func (n *Network) bridge() string { return fmt.Sprintf("chorale%d", n.number) }

// Clients returns the host on which this program runs.
func (n *Network) Clients() *Host { return n.clients }

// Host adds a host.
func (n *Network) Host() *Host {
	h := &Host{network: n, calls: make(chan func()), ended: make(chan struct{})}
	n.assign(h)
	h.name = h.addr.String()

	ready := make(chan error)
	go h.run(ready)
	n.must(<-ready, "host %s", h)
	n.hosts = append(n.hosts, h)

	// A veth pair is a virtual cable. One end goes into the bridge, and the other into the host's namespace.
	attrs := netlink.NewLinkAttrs()
	attrs.Name = fmt.Sprintf("port%d.%d", n.number, n.addresses)
	attrs.MasterIndex = n.clients.link.Attrs().Index
	cable := netlink.NewVeth(attrs)
	cable.PeerName = device
	cable.PeerHardwareAddr = h.hardware
	cable.PeerNamespace = netlink.NsFd(h.namespace)
	n.must(n.clients.handle.LinkAdd(cable), "create a pair of devices")
	h.port = n.clients.findLink(attrs.Name)
	n.must(n.clients.handle.LinkSetUp(h.port), "enable device %s", attrs.Name)
	h.attach(device)

	for _, other := range n.others(h) {
		h.updateNeighbor(other)
		other.updateNeighbor(h)
	}

	h.awaitUp(device)
	n.clients.awaitUp(attrs.Name)
	n.clients.awaitUp(n.bridge())
	return h
}

func (n *Network) others(h *Host) []*Host {
	return slices.DeleteFunc(slices.Clone(n.hosts), func(other *Host) bool { return other == h })
}

// assign gives a host the next unused IP address and hardware address.
func (n *Network) assign(h *Host) {
	if n.addresses == maxAddresses {
		n.fatal(fmt.Errorf("all %d addresses are in use", maxAddresses))
	}
	n.addresses++
	h.addr = netip.AddrFrom4([4]byte{10, 77, n.number, byte(n.addresses)})
	h.hardware = net.HardwareAddr{0x02, 0, 10, 77, n.number, byte(n.addresses)}
}

// Cut silently drops what one host sends to another.
func (n *Network) Cut(from, to *Host) {
	n.cut[[2]*Host{from, to}] = true
	from.updateNeighbor(to)
}

// Mend undoes Cut.
func (n *Network) Mend(from, to *Host) {
	delete(n.cut, [2]*Host{from, to})
	from.updateNeighbor(to)
}

// Partition disconnects the groups from each other, in both directions.
func (n *Network) Partition(groups ...[]*Host) {
	for i, g := range groups {
		for _, a := range g {
			for _, b := range slices.Concat(groups[i+1:]...) {
				n.Cut(a, b)
				n.Cut(b, a)
			}
		}
	}
}

// Unplug disconnects a host from all others, including the clients.
func (n *Network) Unplug(h *Host) { n.Partition([]*Host{h}, n.others(h)) }

// Heal reconnects all hosts.
func (n *Network) Heal() {
	for pair := range n.cut {
		n.Mend(pair[0], pair[1])
	}
}

// Close deletes the network and kills the processes on its hosts.
func (n *Network) Close() error {
	var err error
	if n.relay != nil {
		err = n.relay.tap.Close()
	}
	for _, h := range slices.Backward(n.hosts) { // the bridge last
		err = errors.Join(err, h.close())
	}
	return err
}
