package certs

import (
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/internal/textfile"
)

// This file reads and parses credentials. A running node reads its files again and again, and may catch one that is
// being written. So the parsers refuse incomplete files.

// SystemRoots is a value of Files.CA that makes a client trust the CAs of the operating system.
const SystemRoots = "system"

// Files are the paths from which a node or client loads its credentials.
type Files struct {
	CA         string // one or more CAs of nodes, PEM
	ClientCA   string // one or more CAs of clients, PEM; only nodes use it, and it is optional
	Cert       string // the certificate, followed by any intermediate CAs, PEM
	Key        string // the private key of Cert, PEM
	GossipKeys string // one key per line; only nodes need it
}

// ClientConfig returns the TLS configuration of a client. Cert and Key are optional. The client reads them again for
// each connection, so they can be renewed while it runs.
func (f Files) ClientConfig() (*tls.Config, error) {
	c := new(tls.Config)
	if f.CA != SystemRoots {
		text, err := read("CA", f.CA)
		if err != nil {
			return nil, err
		}
		cas, err := parseBundle(f.CA, text)
		if err != nil {
			return nil, err
		}
		c.RootCAs = cas.pool()
	}

	if f.Cert == "" && f.Key == "" {
		return c, nil
	}

	// Use a callback rather than c.Certificates. If we set that field, Go would silently send no certificate to a node
	// that doesn't know the certificate's CA.
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		cert, certErr := read("certificate", f.Cert)
		key, keyErr := read("key", f.Key)
		if err := cmp.Or(certErr, keyErr); err != nil {
			return nil, err
		}
		return f.parsePair(cert, key)
	}

	_, err := c.GetClientCertificate(nil) // report bad files now, not at the first connection
	return c, err
}

// read returns the content of a file. If a secret was given in place of the path, the error doesn't repeat it.
func read(what, path string) (string, error) {
	text, err := textfile.Read(path, textfile.SettingsBytes)
	if err == nil {
		return text, nil
	}

	if _, notKey := parseGossipKeys("", path); notKey == nil || strings.Contains(path, "-----BEGIN") {
		return "", fmt.Errorf("read the %s file: %w: give the path of the file, not its content", what, errors.Unwrap(err))
	}
	return "", fmt.Errorf("read the %s file: %w", what, err)
}

func (f Files) parsePair(cert, key string) (*tls.Certificate, error) {
	pair, err := tls.X509KeyPair([]byte(cert), []byte(key))
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", f.Cert, f.Key, err)
	}
	if end := pair.Leaf.NotAfter; time.Now().After(end) {
		return nil, fmt.Errorf("certificate %s expired at %s: renew it, or correct this machine's clock",
			f.Cert, end.Format(time.RFC3339))
	}
	return &pair, nil
}

// bundle is the content of a CA file.
type bundle []*x509.Certificate

func (b bundle) pool() *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range b {
		pool.AddCert(c)
	}
	return pool
}

// hasKeyOf reports whether c has the key of one of the CAs. A CA can have several certificates, with any names.
func (b bundle) hasKeyOf(c *x509.Certificate) bool {
	return slices.ContainsFunc(b, func(ca *x509.Certificate) bool {
		key, ok := ca.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
		return ok && key.Equal(c.PublicKey)
	})
}

// parseBundle is stricter than x509.CertPool.AppendCertsFromPEM, which skips a half-written certificate.
func parseBundle(path, text string) (cas bundle, _ error) {
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("CA file %s: block %d is not a certificate: %w", path, len(cas)+1, err)
		}
		cas = append(cas, c)
	}

	if len(cas) == 0 || len(cas) != strings.Count(text, "-----BEGIN") {
		return nil, fmt.Errorf("CA file %s: want one or more complete certificates in PEM format", path)
	}
	return cas, nil
}

const gossipKeyBytes = 32

// NewGossipKey returns a random key, as one line of a gossip key file.
func NewGossipKey() string {
	key := make([]byte, gossipKeyBytes)
	rand.Read(key)
	return base64.StdEncoding.EncodeToString(key)
}

// parseGossipKeys skips empty lines and comments. It accepts only one key size, so a half-written key is never valid.
func parseGossipKeys(path, text string) (keys [][]byte, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}

		key, err := base64.StdEncoding.DecodeString(line)
		if err != nil || len(key) != gossipKeyBytes {
			return nil, fmt.Errorf("%s:%d: invalid gossip key: want %d bytes in base64, as printed by chorale certs gossip-key",
				path, i+1, gossipKeyBytes)
		}
		keys = append(keys, key)
	}

	if len(keys) == 0 {
		return nil, fmt.Errorf(
			"%s has no gossip key: copy the file from another node, or create a key with chorale certs gossip-key", path)
	}
	return keys, nil
}
