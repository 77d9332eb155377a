package certs

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/api"
)

// This file lets a node replace its certificates and gossip keys while it runs. A Store reads the files again and
// again, and switches to a new Set only if they are valid together. The Set also tells nodes from clients, by the CA
// and the DNS names of their certificates.

// Set is one consistent version of a node's credentials. It never changes.
type Set struct {
	Certificate *tls.Certificate
	// CAs are those of nodes and clients together. A certificate that they verify must still pass Accept.
	CAs        *x509.CertPool
	GossipKeys [][]byte  // the first key encrypts, and all keys decrypt
	Expires    time.Time // when the certificate or one of its CAs expires

	nodeCAs, clientCAs bundle
}

// Path is a verified chain of certificates, from that of a node or client to one of Set.CAs.
type Path = []*x509.Certificate

// hasNodeName reports whether a certificate has the DNS name that all nodes share. A node has all rights, so the name
// counts only if no CA of clients has signed for it.
func hasNodeName(c *x509.Certificate) bool { return slices.Contains(c.DNSNames, api.NodeName) } // no wildcard counts

// provesClient looks at the whole path, because a CA of nodes may have signed a CA of clients.
func (s *Set) provesClient(p Path) bool { return slices.ContainsFunc(p, s.clientCAs.hasKeyOf) }

// provesNode also looks at the end of the path, because an earlier Set may have verified it.
func (s *Set) provesNode(p Path) bool {
	return hasNodeName(p[0]) && s.nodeCAs.hasKeyOf(p[len(p)-1]) && !s.provesClient(p)
}

// IsNode reports whether a certificate with these paths is a node's.
func (s *Set) IsNode(paths []Path) bool { return slices.ContainsFunc(paths, s.provesNode) }

// Accept returns an error unless a certificate with these paths is a node's or, if nodesOnly is false, a client's. It
// also returns the time at which that ends. There must be at least one path.
func (s *Set) Accept(paths []Path, nodesOnly bool) (until time.Time, err error) {
	for _, p := range paths {
		first := slices.MinFunc(p, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		accepted := s.provesNode(p) || (!nodesOnly && s.provesClient(p))
		if accepted && first.NotAfter.After(until) {
			until = first.NotAfter
		}
	}

	switch {
	case !until.IsZero():
		return until, nil
	case slices.ContainsFunc(paths, s.provesClient):
		return until, errors.New("the certificate is not for a node, because it is from a CA in --tls-client-ca")
	}
	return until, fmt.Errorf("the certificate is not for a node, because it lacks the DNS name %s, "+
		"and not for a client, because it isn't from a CA in --tls-client-ca", api.NodeName)
}

// Verify is like Accept, but first checks that the certificate chain[0] is valid at the given time. The rest of chain
// holds its intermediate CAs.
func (s *Set) Verify(
	chain []*x509.Certificate, usage x509.ExtKeyUsage, nodesOnly bool, now time.Time,
) (until time.Time, err error) {
	paths, err := chain[0].Verify(x509.VerifyOptions{
		Roots: s.CAs, Intermediates: bundle(chain[1:]).pool(), KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now,
	})
	if err != nil {
		return until, err
	}
	return s.Accept(paths, nodesOnly)
}

// ExpiresSoon reports whether the time until s.Expires is less than min(30 days, a quarter of the
// certificate's lifetime).
func (s *Set) ExpiresSoon(now time.Time) bool {
	c := s.Certificate.Leaf
	return s.Expires.Sub(now) < min(30*24*time.Hour, c.NotAfter.Sub(c.NotBefore)/4)
}

// Store holds the newest valid Set that a node's files have contained. It is safe for concurrent use.
type Store struct {
	files   Files
	current atomic.Pointer[Set]

	mu       sync.Mutex
	loaded   contents // the source of current
	seen     contents // the result of the last read
	reported bool     // true if an error was already returned for the contents in s.seen
}

type contents struct{ ca, cert, key, gossip, clientCA string }

// Open loads the credentials of a node. All files except ClientCA are required.
func Open(f Files) (*Store, error) {
	s := &Store{files: f}
	if err := s.Reload(); err != nil {
		return nil, err
	}
	return s, nil
}

// Current returns the set to use for a new connection.
func (s *Store) Current() *Set { return s.current.Load() }

// Reload reads the files again. After an error, Current stays the same.
func (s *Store) Reload() error { return s.reload(true) }

// Poll is like Reload, for periodic calls. It loads changed files only after two calls in a row have read the same
// content, because the writer may not have finished. It returns an error only once for the same invalid files.
func (s *Store) Poll() error { return s.reload(false) }

func (s *Store) reload(force bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	c, err := s.files.readAll()
	settled := c == s.seen
	s.seen = c
	s.reported = s.reported && settled && !force

	maybeHalfWritten := !settled && !force
	alreadyLoaded := c == s.loaded && s.Current() != nil
	if maybeHalfWritten || alreadyLoaded {
		return nil
	}

	var set *Set
	if err == nil {
		set, err = s.files.parse(c) // retry even unchanged files: the certificate may have become valid
	}
	switch {
	case err == nil:
		s.loaded = c
		s.current.Store(set)
		return nil
	case s.reported:
		return nil
	}

	s.reported = true
	return err
}

func (f Files) readAll() (contents, error) {
	ca, caErr := read("CA", f.CA)
	cert, certErr := read("certificate", f.Cert)
	key, keyErr := read("key", f.Key)
	gossip, gossipErr := read("gossip key", f.GossipKeys)

	c := contents{ca: ca, cert: cert, key: key, gossip: gossip}
	err := cmp.Or(caErr, certErr, keyErr, gossipErr)
	if err == nil && f.ClientCA != "" {
		c.clientCA, err = read("client CA", f.ClientCA)
	}
	return c, err
}

func (f Files) parse(c contents) (*Set, error) {
	cas, caErr := parseBundle(f.CA, c.ca)
	pair, pairErr := f.parsePair(c.cert, c.key)
	keys, keysErr := parseGossipKeys(f.GossipKeys, c.gossip)
	if err := cmp.Or(caErr, pairErr, keysErr); err != nil {
		return nil, err
	}

	if !hasNodeName(pair.Leaf) {
		return nil, fmt.Errorf(
			"certificate %s is not for a node, because it lacks the DNS name %s: create one with chorale certs node",
			f.Cert, api.NodeName)
	}
	chain, err := x509.ParseCertificates(bytes.Join(pair.Certificate, nil))
	if err != nil {
		return nil, fmt.Errorf("certificate %s: %w", f.Cert, err)
	}

	s := &Set{Certificate: pair, GossipKeys: keys, nodeCAs: cas}
	if f.ClientCA != "" {
		s.clientCAs, err = parseBundle(f.ClientCA, c.clientCA)
		if err != nil {
			return nil, err
		}
	}
	if i := slices.IndexFunc(cas, s.clientCAs.hasKeyOf); i >= 0 {
		return nil, fmt.Errorf("the CA %q is in both %s and %s: nodes and clients need different CAs, "+
			"as chorale certs ca creates them", cas[i].Subject, f.CA, f.ClientCA)
	}
	s.CAs = slices.Concat(cas, s.clientCAs).pool()

	// A node both accepts connections and dials other nodes, with the same certificate.
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		s.Expires, err = s.Verify(chain, usage, true, time.Now())
		if err != nil {
			return nil, fmt.Errorf(
				"certificate %s: %w: want a valid certificate for server and client authentication, signed by a CA in %s",
				f.Cert, err, f.CA)
		}
	}
	return s, nil
}
