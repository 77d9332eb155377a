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
	prefix = 24
	// maxNetworks is the maximum number of networks of a program.
	maxNetworks = 250
	// maxAddresses limits the addresses in a network. The old addresses of hosts that have moved count too.
	maxAddresses = 250
)

// networks counts the networks. Each has its own devices and addresses, so several can exist at the same time.
var networks atomic.Int32

// noHost is an unused hardware address. Packets sent there are lost silently, as if a cable were unplugged.
var noHost = net.HardwareAddr{0x02, 0xff, 0, 0, 0, 0}

// Network is a bridge with hosts. Each host has a static neighbour table. To drop packets from A to B, A's entry for B gets
// a wrong hardware address. This needs neither packet filters nor traffic control. Use a Network from one goroutine.
type Network struct {
	number    byte
	clients   *Host
	hosts     []*Host // clients first
	cut       map[[2]*Host]bool
	addresses int // in use, or used before a host moved
}

// New creates a network. The program must have called Enter.
func New() (_ *Network, err error) {
	number := networks.Add(1)
	if number > maxNetworks {
		return nil, fmt.Errorf("the limit of %d networks is reached", maxNetworks)
	}
	n := &Network{number: byte(number), cut: map[[2]*Host]bool{}}
	defer func() {
		if err != nil {
			n.Close()
		}
	}()
	n.clients = &Host{network: n, name: "clients"}
	n.assign(n.clients)
	if n.clients.handle, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
		return nil, fmt.Errorf("netlink: %w", err)
	}
	n.hosts = append(n.hosts, n.clients)
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.HardwareAddr = n.bridge(), n.clients.hardware
	if err := n.clients.handle.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
		return nil, fmt.Errorf("create a bridge: %w", err)
	}
	return n, n.clients.attach(n.bridge())
}

func (n *Network) bridge() string { return fmt.Sprintf("chorale%d", n.number) }

// Clients returns the host on which this program runs.
func (n *Network) Clients() *Host { return n.clients }

// Host adds a host.
func (n *Network) Host() (_ *Host, err error) {
	if n.addresses == maxAddresses {
		return nil, fmt.Errorf("all %d addresses are in use", maxAddresses)
	}
	h := &Host{network: n, calls: make(chan func()), ended: make(chan struct{})}
	n.assign(h)
	h.name = h.addr.String()
	ready := make(chan error)
	go h.run(ready)
	if err := <-ready; err != nil {
		return nil, err
	}
	n.hosts = append(n.hosts, h)
	attrs := netlink.NewLinkAttrs()
	attrs.Name = fmt.Sprintf("port%d.%d", n.number, n.addresses)
	master, err := n.clients.handle.LinkByName(n.bridge())
	if err != nil {
		return nil, fmt.Errorf("the bridge: %w", err)
	}
	attrs.MasterIndex = master.Attrs().Index
	cable := netlink.NewVeth(attrs)
	cable.PeerName, cable.PeerHardwareAddr, cable.PeerNamespace = device, h.hardware, netlink.NsFd(h.namespace)
	if err := n.clients.handle.LinkAdd(cable); err != nil {
		return nil, fmt.Errorf("create a pair of devices: %w", err)
	}
	if h.port, err = n.clients.handle.LinkByName(attrs.Name); err != nil {
		return nil, fmt.Errorf("device %s: %w", attrs.Name, err)
	}
	if err := n.clients.handle.LinkSetUp(h.port); err != nil {
		return nil, fmt.Errorf("enable device %s: %w", attrs.Name, err)
	}
	if err := h.attach(device); err != nil {
		return nil, err
	}
	for _, other := range n.hosts {
		if other != h {
			err = errors.Join(err, h.updateNeighbor(other), other.updateNeighbor(h))
		}
	}
	return h, errors.Join(err, awaitUp(h.handle, device), awaitUp(n.clients.handle, attrs.Name), awaitUp(n.clients.handle, n.bridge()))
}

// assign gives a host the next unused IP address and hardware address.
func (n *Network) assign(h *Host) {
	n.addresses++
	h.addr = netip.AddrFrom4([4]byte{10, 77, n.number, byte(n.addresses)})
	h.hardware = net.HardwareAddr{0x02, 0, 10, 77, n.number, byte(n.addresses)}
}

// Cut silently drops what one host sends to another.
func (n *Network) Cut(from, to *Host) error {
	n.cut[[2]*Host{from, to}] = true
	return from.updateNeighbor(to)
}

// Partition disconnects the groups from each other, in both directions.
func (n *Network) Partition(groups ...[]*Host) error {
	var err error
	for i, g := range groups {
		for j, other := range groups {
			for _, from := range g {
				for _, to := range other {
					if i != j {
						err = errors.Join(err, n.Cut(from, to))
					}
				}
			}
		}
	}
	return err
}

// Unplug disconnects a host from all others, including the clients.
func (n *Network) Unplug(h *Host) error {
	var rest []*Host
	for _, other := range n.hosts {
		if other != h {
			rest = append(rest, other)
		}
	}
	return n.Partition([]*Host{h}, rest)
}

// Heal reconnects all hosts.
func (n *Network) Heal() error {
	var err error
	for pair := range n.cut {
		delete(n.cut, pair)
		err = errors.Join(err, pair[0].updateNeighbor(pair[1]))
	}
	return err
}

// Close deletes the network and kills the processes on its hosts.
func (n *Network) Close() error {
	var err error
	for _, h := range slices.Backward(n.hosts) { // the bridge last
		err = errors.Join(err, h.close())
	}
	return err
}
