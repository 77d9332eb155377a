package secure

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/certs"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// This file refuses revoked certificates. Between nodes, the TLS handshake fails. A client passes the handshake, so
// that the service can tell it the reason, and its connection is closed a little later. The file also remembers which
// certificates have connected, so that an operator can list them.

const (
	// revokedGrace is how long a client's connection stays open after Recheck has found its certificate revoked. The
	// service refuses all its calls, and this is the time for telling the client why.
	revokedGrace = time.Second
	// maxRemembered limits the result of Transport.Connected.
	maxRemembered = 10_000
)

// peerError is the refusal of a certificate that a trusted CA has signed.
type peerError struct {
	error
	certificate *x509.Certificate
}

func (t *Transport) isRevoked(fingerprint string) bool {
	return t.Revoked != nil && t.Revoked(fingerprint)
}

// verifyPeer returns an error unless the peer of a connection has no certificate, or one that the set accepts. If
// nodesOnly is true, it must have a node's certificate that isn't revoked.
func (t *Transport) verifyPeer(set *certs.Set, s tls.ConnectionState, nodesOnly bool) error {
	if len(s.VerifiedChains) == 0 {
		if nodesOnly {
			return errors.New("the peer has no certificate")
		}
		return nil
	}

	c := s.VerifiedChains[0][0]
	if _, err := set.Accept(s.VerifiedChains, nodesOnly); err != nil {
		return peerError{err, c}
	}
	if nodesOnly && t.isRevoked(certs.Fingerprint(c)) {
		return peerError{fmt.Errorf("the certificate of %q was revoked", certs.Name(c)), c}
	}
	return nil
}

// IsNode reports whether the peer of a connection has a node's certificate, which may be revoked.
func (t *Transport) IsNode(s *tls.ConnectionState) bool {
	return t.Store != nil && t.Store.Current().IsNode(s.VerifiedChains)
}

// Fingerprint returns that of the node's current certificate, or "" if it has none.
func (t *Transport) Fingerprint() string {
	if t.Store == nil {
		return ""
	}
	return certs.Fingerprint(t.Store.Current().Certificate.Leaf)
}

// mustClose reports whether the certificate of a connection is revoked, and its grace is over.
//
// Transport.Recheck regularly asks that for each open connection. w.fingerprint is that of the peer. w.own is the one
// that this node has shown in a call to another node, which the connection keeps even after a renewal.
func (w *watched) mustClose(now time.Time) bool {
	if w.transport.isRevoked(w.own) && w.own != w.transport.Fingerprint() { // a new connection will work
		return true
	}

	if !w.transport.isRevoked(w.fingerprint) {
		w.closeAt = time.Time{}
		return false
	}
	if w.closeAt.IsZero() {
		w.closeAt = now.Add(w.grace)
	}
	return !now.Before(w.closeAt)
}

// reportRefusal passes the error of a handshake to Transport.Refused, if it is about the caller's certificate.
func (t *Transport) reportRefusal(s Service, from net.Addr, err error) {
	refused, known := errors.AsType[peerError](err)
	_, invalid := errors.AsType[*tls.CertificateVerificationError](err)
	if t.Refused != nil && (known || invalid) {
		t.Refused(s, from.String(), refused.certificate, err)
	}
}

// connections remembers the last connection of each certificate.
type connections struct {
	once sync.Once
	last *lru.Cache[string, *api.Certificate] // by fingerprint
}

func (c *connections) cache() *lru.Cache[string, *api.Certificate] {
	c.once.Do(func() { c.last, _ = lru.New[string, *api.Certificate](maxRemembered) }) // the size is valid
	return c.last
}

func (c *connections) add(certificate *x509.Certificate, from net.Addr) {
	seen := certs.Describe(certificate)
	seen.ConnectTime = timestamppb.Now()
	seen.ConnectAddress = from.String()
	c.cache().Add(seen.Fingerprint, seen)
}

// Connected returns the last 10,000 certificates with which callers have connected since the node was started. The
// caller must not change them.
func (t *Transport) Connected() []*api.Certificate { return t.connections.cache().Values() }
