package membership

import (
	"bytes"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
)

// encrypt applies the settings for encryption to m. If only encrypted gossip is accepted, encrypt also installs the guard
// transport, which binds the gossip port.
func (c Config) encrypt(m *memberlist.Config) (err error) {
	if len(c.Keys) == 0 {
		return nil
	}
	m.GossipVerifyIncoming, m.GossipVerifyOutgoing = !c.AcceptPlaintext, !c.SendPlaintext
	if m.Keyring, err = memberlist.NewKeyring(c.Keys, c.Keys[0]); err != nil || c.AcceptPlaintext {
		return err
	}
	return installGuard(m)
}

// SetKeys replaces Config.Keys. Neither the old nor the new list may be empty. Calls must not overlap.
func (g *Gossip) SetKeys(keys [][]byte) (err error) {
	if slices.EqualFunc(keys, g.keyring.GetKeys(), bytes.Equal) {
		return nil
	}
	// RemoveKey races with decryption unless it removes the last key of the keyring. So put the new keys at the front, which
	// leaves the old keys at the end. A
	// packet that is sent meanwhile may be encrypted with any of the new keys. If the receiver lacks that key, the packet is
	// lost, which gossip tolerates.
	for _, key := range slices.Backward(keys) {
		err = errors.Join(err, g.keyring.AddKey(key), g.keyring.UseKey(key))
	}
	for _, old := range slices.Backward(g.keyring.GetKeys()) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			err = errors.Join(err, g.keyring.RemoveKey(old))
		}
	}
	return err
}

const (
	paddedVersion = 0 // the version of memberlist's encryption that uses padding; nodes send version 1
	// streamVersionAt is the offset of the version in a stream, after the type and the length. A packet begins with the version.
	streamVersionAt = 5
	bindTries       = 10 // attempts to find a port if the port is 0, because a free TCP port may be in use for UDP
)

// guard is a transport that drops messages with paddedVersion. memberlist doesn't authenticate the version, and panics on
// invalid padding. Without the guard, an attacker could crash a node by replaying a message with one bit changed.
type guard struct {
	*memberlist.NetTransport
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
}

func installGuard(m *memberlist.Config) (err error) {
	g := &guard{packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), done: make(chan struct{})}
	for range bindTries {
		g.NetTransport, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{m.BindAddr}, BindPort: m.BindPort, Logger: m.Logger})
		if err == nil || m.BindPort != 0 {
			break
		}
	}
	if err != nil {
		return err
	}
	if m.BindPort == 0 {
		m.BindPort, m.AdvertisePort = g.GetAutoBindPort(), g.GetAutoBindPort()
	}
	m.Transport = g
	go g.run()
	return nil
}

func (g *guard) run() {
	for {
		select {
		case p := <-g.NetTransport.PacketCh():
			if len(p.Buf) > 0 && p.Buf[0] != paddedVersion {
				select {
				case g.packets <- p:
				case <-g.done:
				}
			}
		case conn := <-g.NetTransport.StreamCh():
			select {
			case g.streams <- &guardedStream{Conn: conn}:
			case <-g.done:
				conn.Close()
			}
		case <-g.done:
			return
		}
	}
}

func (g *guard) PacketCh() <-chan *memberlist.Packet { return g.packets }
func (g *guard) StreamCh() <-chan net.Conn           { return g.streams }

func (g *guard) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := g.NetTransport.DialAddressTimeout(a, timeout)
	if err != nil {
		return nil, err
	}
	return &guardedStream{Conn: conn}, nil
}

func (g *guard) Shutdown() error {
	defer close(g.done)
	return g.NetTransport.Shutdown()
}

// guardedStream checks the first message that it reads. memberlist sends only one in each direction.
type guardedStream struct {
	net.Conn
	offset int
}

func (s *guardedStream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if i := streamVersionAt - s.offset; i >= 0 && i < n && b[i] == paddedVersion {
		return 0, errors.New("the message is not encrypted, or uses an unsupported version of encryption")
	}
	s.offset += n
	return n, err
}
