package membership

import (
	"bytes"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"
)

const (
	// maxStreamBytes limits what a caller can send before memberlist checks its key. The state of a node
	// has less than 1 KiB.
	maxStreamBytes = 256 << 10
	// Packets from addresses that aren't known as nodes are dropped above this rate per second.
	strangePackets = 200
	// packetBufferBytes is the kernel's buffer for packets, so that a burst from unauthenticated senders doesn't
	// displace those of nodes.
	packetBufferBytes = 2 << 20
	maxPacketBytes    = 64 << 10
	// bindAttempts applies if any port will do: the port that TCP gets may be in use for UDP.
	bindAttempts = 10
	errorPause   = 10 * time.Millisecond
)

// transport implements memberlist.Transport. Unlike memberlist's own, it bounds what unauthenticated senders can cause:
// that one accepts any number of connections, buffers 20 MiB for each, and allocates 64 KiB for each packet.
type transport struct {
	guarded bool // drop messages with paddedVersion, which can make memberlist panic
	tcp     *net.TCPListener
	udp     *net.UDPConn

	packets chan *memberlist.Packet
	streams chan net.Conn

	stop    chan struct{}
	closing sync.Once
	running sync.WaitGroup
}

// bind opens the same port for TCP and UDP. Port 0 means any free port.
func bind(ip string, port int) (_ *transport, err error) {
	t := &transport{packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), stop: make(chan struct{})}
	for range bindAttempts {
		t.tcp, err = net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(ip), Port: port})
		if err != nil {
			return nil, err
		}

		t.udp, err = net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(ip), Port: t.port()})
		if err == nil {
			_ = t.udp.SetReadBuffer(packetBufferBytes) // some systems allow less, and keep their default
			return t, nil
		}

		t.tcp.Close()
		if port != 0 {
			break
		}
	}
	return nil, err
}

func (t *transport) port() int { return t.tcp.Addr().(*net.TCPAddr).Port }

// start begins to receive. wrapConn may be nil; see Config.Accepted.
func (t *transport) start(wrapConn func(net.Conn) net.Conn, isNode func(address string) bool) {
	t.running.Go(func() { t.accept(wrapConn) })
	t.running.Go(func() { t.receive(isNode) })
}

func (t *transport) accept(wrapConn func(net.Conn) net.Conn) {
	for {
		conn, err := t.tcp.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // for example, no file descriptor is free
			time.Sleep(errorPause)
			continue
		}

		if wrapConn != nil {
			conn = wrapConn(conn)
		}
		select {
		case t.streams <- t.guard(limitedConn{conn, io.LimitReader(conn, maxStreamBytes)}):
		case <-t.stop:
			conn.Close()
		}
	}
}

func (t *transport) guard(conn net.Conn) net.Conn {
	if t.guarded {
		return &guardedStream{Conn: conn}
	}
	return conn
}

type limitedConn struct {
	net.Conn
	limited io.Reader
}

func (c limitedConn) Read(b []byte) (int, error) { return c.limited.Read(b) }

func (t *transport) receive(isNode func(address string) bool) {
	buffer := make([]byte, maxPacketBytes)
	unauthenticated := rate.NewLimiter(strangePackets, strangePackets)
	for {
		n, from, err := t.udp.ReadFromUDPAddrPort(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			time.Sleep(errorPause)
			continue
		}

		from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
		unusable := n == 0 || (t.guarded && buffer[0] == paddedVersion)
		if unusable || (!isNode(from.String()) && !unauthenticated.Allow()) {
			continue
		}

		select {
		case t.packets <- &memberlist.Packet{
			Buf: bytes.Clone(buffer[:n]), From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now(),
		}:
		case <-t.stop:
		}
	}
}

func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	address := t.tcp.Addr().(*net.TCPAddr).IP
	if ip != "" {
		address = net.ParseIP(ip)
	}
	if ip == "" || port == 0 {
		port = t.port()
	}

	if address == nil || address.IsUnspecified() {
		return nil, 0, errors.New("no address to advertise: name the host or IP address of this node")
	}
	if short := address.To4(); short != nil {
		address = short
	}
	return address, port, nil
}

func (t *transport) WriteTo(b []byte, address string) (time.Time, error) {
	to, err := net.ResolveUDPAddr("udp", address)
	if err == nil {
		_, err = t.udp.WriteTo(b, to)
	}
	return time.Now(), err
}

func (t *transport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	conn, err := net.DialTimeout("tcp", address, timeout)
	if err != nil {
		return nil, err
	}
	return t.guard(conn), nil
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

func (t *transport) Shutdown() error {
	t.closing.Do(func() {
		close(t.stop)
		t.tcp.Close()
		t.udp.Close()
	})
	t.running.Wait()
	return nil
}

// isNode reports whether another node gossips from this address.
func (g *Gossip) isNode(address string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members {
		if m.Gossip == address {
			return true
		}
	}
	return false
}
