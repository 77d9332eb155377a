package netns

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// TapDevice is the device that Delay needs.
const TapDevice = "/dev/net/tun"

// Quality describes a bad link. The zero value is a good one.
type Quality struct {
	Delay time.Duration // varies by up to 10 % per packet, so packets can overtake each other
	Loss  float64       // the share of packets that are lost, from 0 to 1
}

type mac [6]byte

// detour returns the hardware address at which the relay receives the packets that one host sends to another.
func detour(from, to *Host) mac { return mac{0x02, 0xfe, 0, 0, from.hardware[5], to.hardware[5]} }

// relay is a TAP device on the bridge that delays and drops packets. It replaces netem, which not every kernel has.
// Only the packets of bad links pass through the relay. For such a link, the sender's neighbour table has a detour
// address. The bridge doesn't know that address, so it sends the packets to all its ports, including the relay.
type relay struct {
	tap *os.File

	mu    sync.Mutex
	links map[mac]link // by detour
}

type link struct {
	Quality
	to mac
}

// Delay sets the quality of the link from one host to another.
func (n *Network) Delay(from, to *Host, q Quality) {
	if n.relay == nil {
		n.relay = n.newRelay()
	}

	n.relay.mu.Lock()
	n.relay.links[detour(from, to)] = link{q, mac(to.hardware)}
	n.relay.mu.Unlock()
	from.updateNeighbor(to)
}

func (n *Network) newRelay() *relay {
	name := fmt.Sprintf("relay%d", n.number)
	fd, err := unix.Open(TapDevice, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	n.must(err, "open %s", TapDevice)
	request, err := unix.NewIfreq(name)
	n.must(err, "name device %s", name)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	n.must(unix.IoctlIfreq(fd, unix.TUNSETIFF, request), "create device %s", name)
	r := &relay{tap: os.NewFile(uintptr(fd), name), links: map[mac]link{}}

	port := n.clients.findLink(name)
	n.must(n.clients.handle.LinkSetMaster(port, n.clients.link), "add device %s to the bridge", name)
	n.must(n.clients.handle.LinkSetUp(port), "enable device %s", name)

	go r.run()
	return r
}

func (r *relay) link(via mac) (link, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	l, ok := r.links[via]
	return l, ok
}

// has reports whether the link with the given detour address passes through the relay. It returns false if r is nil.
func (r *relay) has(via mac) bool {
	if r == nil {
		return false
	}
	l, _ := r.link(via)
	return l.Quality != Quality{}
}

// run forwards frames until the device is closed.
func (r *relay) run() {
	// If frames kept their source address, the bridge would learn that the sender is behind the relay.
	source := mac{0x02, 0xfd}
	buf := make([]byte, 1<<16)
	for {
		n, err := r.tap.Read(buf)
		if err != nil {
			return
		}

		// An Ethernet frame begins with its destination, which is the detour, and then has its source.
		l, ok := r.link(mac(buf))
		if !ok || rand.Float64() < l.Loss {
			continue
		}

		frame := slices.Concat(l.to[:], source[:], buf[2*len(source):n])
		time.AfterFunc(time.Duration(float64(l.Delay)*(0.9+0.2*rand.Float64())), func() {
			_, _ = r.tap.Write(frame) // after Close, the frame is lost
		})
	}
}
