package netns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// device is the name of the network device on each host.
	device = "eth0"
	// upWait is the time-out for a device to become active. It rarely takes more than a second.
	upWait = 10 * time.Second
)

// Host is a simulated machine: a network namespace with one device, which is connected to the network's bridge.
//
// Linux ties a namespace to a thread. So each host has a thread of its own, which opens its sockets and starts its
// processes.
type Host struct {
	network  *Network
	name     string
	addr     netip.Addr
	hardware net.HardwareAddr

	handle *netlink.Handle // netlink handle for the host's namespace
	link   netlink.Link
	port   netlink.Link // the other end of the virtual cable, at the bridge
	names  *names       // nil until ServeNames

	// calls carries functions to the namespace's thread. It is nil for the clients' host, which uses the
	// program's namespace.
	calls     chan func()
	ended     chan struct{}
	namespace int // file descriptor of the namespace
}

func (h *Host) Addr() netip.Addr { return h.addr }

// String returns the host's name, which is its original address or "clients".
func (h *Host) String() string { return h.name }

// run creates the namespace and runs the functions from h.calls in it. It never calls UnlockOSThread, so Go ends the OS
// thread when run returns. The kernel then kills the processes that the thread started.
func (h *Host) run(ready chan<- error) {
	defer close(h.ended)
	runtime.LockOSThread()

	err := func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("create a network namespace: %w", err)
		}
		h.namespace, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("open the network namespace: %w", err)
		}
		h.handle, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return fmt.Errorf("netlink: %w", err)
		}
		return loopback()
	}()
	ready <- err
	if err != nil {
		return
	}

	for call := range h.calls {
		call()
	}
}

// Do runs a function in the host's namespace. Goroutines that the function starts run outside the namespace.
func (h *Host) Do(call func()) {
	if h.calls == nil {
		call()
		return
	}

	done := make(chan struct{})
	h.calls <- func() {
		defer close(done)
		call()
	}
	<-done
}

// Start starts a process on the host. The process is killed when this program ends or the network is closed.
func (h *Host) Start(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL

	var err error
	h.Do(func() { err = cmd.Start() })
	return err
}

// Reaches checks that the host can open a TCP connection to an IP address and port.
func (h *Host) Reaches(ctx context.Context, address string) error {
	var err error
	h.Do(func() {
		var d net.Dialer
		var c net.Conn
		if c, err = d.DialContext(ctx, "tcp4", address); err == nil {
			err = c.Close()
		}
	})
	return err
}

// Move gives the host another address. The old one no longer answers.
func (h *Host) Move() {
	old := *h
	h.network.assign(h)
	h.hardware = old.hardware

	h.network.must(h.handle.AddrDel(h.link, address(old.addr)), "remove address %v", old.addr)
	h.network.must(h.handle.AddrAdd(h.link, address(h.addr)), "add address %v", h.addr)
	for _, other := range h.network.others(h) {
		other.setNeighbor(old.addr, noHost)
		other.updateNeighbor(h)
	}
}

func address(a netip.Addr) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(prefix, 32)}}
}

// attach assigns the host's address to a device and enables the device.
func (h *Host) attach(name string) {
	h.link = h.findLink(name)
	h.network.must(h.handle.AddrAdd(h.link, address(h.addr)), "add address %v", h.addr)
	h.network.must(h.handle.LinkSetUp(h.link), "enable device %s of %s", name, h)
}

func (h *Host) findLink(name string) netlink.Link {
	link, err := h.handle.LinkByName(name)
	h.network.must(err, "device %s of %s", name, h)
	return link
}

// awaitUp waits until a device is active. Packets sent earlier are lost.
func (h *Host) awaitUp(name string) {
	for limit := time.Now().Add(upWait); ; time.Sleep(time.Millisecond) {
		link := h.findLink(name)
		if link.Attrs().OperState == netlink.OperUp {
			return
		}
		if time.Now().After(limit) {
			h.network.fatal(fmt.Errorf("device %s is %v after %v, want up", name, link.Attrs().OperState, upWait))
		}
	}
}

// updateNeighbor chooses where the packets for another host go: nowhere if the link is cut, to the relay if it is slow
// or lossy, and otherwise straight to that host.
//
// It sets the hardware address in the static ARP table, which needs no packet filter. No device has the address noHost.
// A detour address leads to the relay, a device at which this program delays and drops packets.
func (h *Host) updateNeighbor(to *Host) {
	switch via := detour(h, to); {
	case h.network.cut[[2]*Host{h, to}]:
		h.setNeighbor(to.addr, noHost)
	case h.network.relay.has(via):
		h.setNeighbor(to.addr, via[:])
	default:
		h.setNeighbor(to.addr, to.hardware)
	}
}

func (h *Host) setNeighbor(at netip.Addr, hardware net.HardwareAddr) {
	err := h.handle.NeighSet(&netlink.Neigh{
		LinkIndex:    h.link.Attrs().Index,
		Family:       netlink.FAMILY_V4,
		State:        netlink.NUD_PERMANENT,
		IP:           at.AsSlice(),
		HardwareAddr: hardware,
	})
	h.network.must(err, "set the neighbour entry of %s for %v", h, at)
}

// close ends the host's thread, which kills the host's processes. The kernel removes the namespace only some time
// later, so the virtual cable (a veth pair) is deleted explicitly to free its name for reuse.
func (h *Host) close() error {
	var err error
	if h.calls == nil {
		err = h.handle.LinkDel(h.link)
	} else {
		if h.port != nil {
			err = h.network.clients.handle.LinkDel(h.port)
		}
		close(h.calls)
		<-h.ended
		unix.Close(h.namespace)
	}

	if h.names != nil {
		h.names.Close()
	}
	h.handle.Close()
	return err
}
