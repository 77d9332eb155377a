// Package secure adds TLS to the connections that a node accepts and opens. It closes connections whose
// certificates stop being valid.
package secure

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/certs"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// Mode says which connections use TLS. Two nodes can work together if their modes are the same, or next to each
// other in the list below.
type Mode string

// To turn on TLS without downtime, a cluster goes through these modes in order.
const (
	Off     Mode = "off"     // plain text only
	Allow   Mode = "allow"   // accept both, call other nodes in plain text
	Prefer  Mode = "prefer"  // accept both, call other nodes with TLS
	Require Mode = "require" // TLS only
)

// AcceptsPlaintext reports whether the node serves callers that don't encrypt.
func (m Mode) AcceptsPlaintext() bool { return m != Require }

// SendsPlaintext reports whether the node calls other nodes without encryption.
func (m Mode) SendsPlaintext() bool { return m == Off || m == Allow }

// Transport secures the connections of one node. It is safe for concurrent use.
type Transport struct {
	Mode  Mode
	Store *certs.Store // nil if Mode is Off
	Log   hclog.Logger
	// Revoked, if not nil, reports whether a key is revoked. Its argument is a result of certs.Fingerprint.
	Revoked func(fingerprint string) bool
	// Refused, if not nil, is told when a listener refuses a certificate. The certificate is nil unless it is valid and
	// from a trusted CA. The function must not block.
	Refused func(s Service, address string, c *x509.Certificate, why error)

	connections connections
	open        sync.Map // a set of *watched: the connections whose peers presented a certificate
	checking    sync.Mutex
}

// watched is a TCP connection that Recheck may close. TLS checks a certificate only in the handshake, but a connection
// can outlast the certificate.
type watched struct {
	net.Conn
	transport   *Transport
	chain       []*x509.Certificate // of the peer
	usage       x509.ExtKeyUsage
	node        bool // the peer has connected as a node, so it must remain one
	fingerprint string
	own         string        // the fingerprint that this node has shown; only for calls to other nodes
	grace       time.Duration // how long it stays open after a revocation; 0 for Raft and for calls to other nodes

	// Guarded by Transport.checking:
	verified *certs.Set // the last set that accepted the chain
	until    time.Time  // when the chain must be verified again
	closeAt  time.Time  // zero unless the certificate is revoked
}

// watch lets Recheck see a connection. The set must be that of its handshake.
func (w *watched) watch(set *certs.Set, state tls.ConnectionState, usage x509.ExtKeyUsage) {
	w.chain = state.PeerCertificates
	w.usage = usage
	if len(w.chain) > 0 {
		w.fingerprint = certs.Fingerprint(w.chain[0])
		w.node = set.IsNode(state.VerifiedChains)
		w.transport.open.Store(w, nil)
	}
}

func (w *watched) Close() error {
	w.transport.open.Delete(w)
	return w.Conn.Close()
}

// Recheck closes each connection whose peer's certificate has expired or was revoked, or whose CA is no longer trusted.
func (t *Transport) Recheck(now time.Time) {
	t.checking.Lock()
	defer t.checking.Unlock()

	for key := range t.open.Range {
		w := key.(*watched)
		set := t.Store.Current()
		if w.mustClose(now) {
			t.Log.Debug("closing a connection whose certificate was revoked", "name", w.chain[0].Subject.CommonName,
				"address", w.RemoteAddr())
			w.Close()
			continue
		}

		if w.verified == set && now.Before(w.until) {
			continue
		}
		until, err := set.Verify(w.chain, w.usage, w.node, now)
		w.verified = set
		w.until = until
		if err != nil {
			t.Log.Info("closing a connection whose certificate is no longer valid", "name", w.chain[0].Subject.CommonName,
				"address", w.RemoteAddr(), "error", err)
			w.Close()
		}
	}
}

// config returns the settings for one connection, in either direction.
//
// The certificate of every node has the name api.NodeName, so TLS only proves that the peer is some node. Package
// handshake checks which one. nodesOnly is true if the peer must be a node.
func (t *Transport) config(set *certs.Set, protocols []string, nodesOnly bool) *tls.Config {
	c := &tls.Config{
		Certificates:         []tls.Certificate{*set.Certificate},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return set.Certificate, nil },

		RootCAs: set.CAs, ServerName: api.NodeName,
		ClientCAs: set.CAs, ClientAuth: tls.VerifyClientCertIfGiven,
		VerifyConnection: func(s tls.ConnectionState) error { return t.verifyPeer(set, s, nodesOnly) },
		NextProtos:       protocols,

		SessionTicketsDisabled: true, // so that each connection shows its certificate
	}
	if nodesOnly {
		c.MinVersion = tls.VersionTLS13
		c.ClientAuth = tls.RequireAndVerifyClientCert
	}
	return c
}

// secured is a TLS connection for gRPC or Raft.
type secured struct {
	net.Conn
	state tls.ConnectionState
}

// DialRaft connects to the Raft port of another node.
func (t *Transport) DialRaft(ctx context.Context, address string) (net.Conn, error) {
	raw, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return t.call(ctx, raw, Raft)
}

// call adds TLS to an outgoing connection if the mode requires it. If the handshake fails, call closes raw.
func (t *Transport) call(ctx context.Context, raw net.Conn, s Service) (net.Conn, error) {
	if t.Mode.SendsPlaintext() {
		return raw, nil
	}

	w := &watched{Conn: raw, transport: t, own: t.Fingerprint()}
	socket := api.NewSocket(w)
	set := t.Store.Current()
	conn := tls.Client(socket, t.config(set, s.protocols(), true))
	if err := conn.HandshakeContext(ctx); err != nil {
		raw.Close()
		if _, refused := errors.AsType[peerError](err); refused {
			return nil, fmt.Errorf("TLS handshake: %w", err)
		}
		return nil, fmt.Errorf("TLS handshake: %w: if this continues, compare --tls-mode and --tls-ca of both nodes", err)
	}

	w.watch(set, conn.ConnectionState(), x509.ExtKeyUsageServerAuth)
	return &secured{socket.Coalesce(conn), conn.ConnectionState()}, nil
}

// Credentials returns gRPC credentials for calls to other nodes, and for a server whose listener comes from Listen.
// The AuthInfo of a TLS connection is a credentials.TLSInfo.
func (t *Transport) Credentials() credentials.TransportCredentials {
	return grpcCredentials{insecure.NewCredentials(), t}
}

type grpcCredentials struct {
	credentials.TransportCredentials // for plain text
	transport                        *Transport
}

func (g grpcCredentials) Clone() credentials.TransportCredentials { return g }

func (g grpcCredentials) ClientHandshake(
	ctx context.Context, _ string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, err := g.transport.call(ctx, raw, API)
	if err != nil {
		return nil, nil, err
	}
	return g.describe(conn)
}

// ServerHandshake returns a connection that runs on an api.Socket. The TLS handshake is already complete.
func (g grpcCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if g.transport.Mode == Off { // otherwise the listener has added the socket
		conn = api.NewSocket(conn)
	}
	return g.describe(conn)
}

func (g grpcCredentials) describe(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if s, ok := conn.(*secured); ok {
		return conn, credentials.TLSInfo{
			State: s.state, CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		}, nil
	}
	return g.TransportCredentials.ServerHandshake(conn)
}
