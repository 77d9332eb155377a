package netns

import (
	"errors"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
)

// Each host can have its own DNS server, so that a fault can break name resolution for one node. The servers need no
// table, because a name contains its address: ip-10-77-1-2.chaos.test is 10.77.1.2.

const (
	domain     = ".chaos.test"
	nameServer = "127.0.0.1:53"
)

// Answer is how a name server treats queries.
type Answer string

// The answers.
const (
	Correct Answer = ""
	Silence Answer = "none"
	Unknown Answer = "unknown" // NXDOMAIN
	Failure Answer = "error"   // SERVFAIL
)

// DomainName returns a name that resolves to the host's present address; see ServeNames.
func (h *Host) DomainName() string {
	return "ip-" + strings.ReplaceAll(h.addr.String(), ".", "-") + domain
}

// ServeNames gives the host a name server of its own, which knows the DomainName of every host. From then on, this
// program and its children can resolve these names, too.
func (h *Host) ServeNames() {
	err := useLocalNames()
	if err == nil {
		h.Do(func() { h.names, err = serveNames() })
	}
	h.network.must(err, "start the name server of %s", h)
}

// SetAnswer breaks or mends the name server that ServeNames has started.
func (h *Host) SetAnswer(a Answer) { h.names.answer.Store(a) }

// useLocalNames makes each process ask the name server of its host, and starts that of the clients' host. All networks
// share that host. The mount exists only in the namespace that Enter has created.
var useLocalNames = sync.OnceValue(func() error {
	if os.Getenv(variable) == "" {
		return errors.New("the program has no mount namespace of its own: call Enter first")
	}

	f, err := os.CreateTemp("", "chorale-chaos-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.WriteString("nameserver 127.0.0.1\n")
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}

	err = unix.Mount(f.Name(), "/etc/resolv.conf", "", unix.MS_BIND, "")
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // without the file, resolvers ask their own host anyway
		return err
	}

	_, err = serveNames()
	return err
})

// names is a name server. It runs until its connection is closed.
type names struct {
	net.PacketConn
	answer atomic.Value
}

func serveNames() (*names, error) {
	conn, err := net.ListenPacket("udp4", nameServer)
	if err != nil {
		return nil, err
	}

	s := &names{PacketConn: conn}
	go func() {
		query := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			if reply := s.reply(query[:n]); reply != nil {
				_, _ = conn.WriteTo(reply, from) // the caller asks again
			}
		}
	}()
	return s, nil
}

// reply returns the reply to a query, or nil.
func (s *names) reply(query []byte) []byte {
	var m dnsmessage.Message
	answer := s.answer.Load()
	if answer == Silence || m.Unpack(query) != nil || len(m.Questions) != 1 {
		return nil
	}

	q := m.Questions[0]
	digits := strings.TrimPrefix(strings.TrimSuffix(q.Name.String(), domain+"."), "ip-")
	addr, err := netip.ParseAddr(strings.ReplaceAll(digits, "-", "."))

	m.Header = dnsmessage.Header{ID: m.ID, Response: true, Authoritative: true, RecursionAvailable: true}
	switch {
	case answer == Failure:
		m.RCode = dnsmessage.RCodeServerFailure
	case answer == Unknown || err != nil || !addr.Is4():
		m.RCode = dnsmessage.RCodeNameError
	case q.Type == dnsmessage.TypeA:
		m.Answers = []dnsmessage.Resource{{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: addr.As4()},
		}}
	}

	reply, _ := m.Pack() // nil after an error
	return reply
}
