// Package certs creates, loads and reloads the certificates and gossip keys of a cluster.
package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"regexp"
	"slices"
	"time"

	"chorale/api"
)

// backdate makes a new certificate valid on machines whose clocks are behind.
const backdate = time.Hour

var hostName = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*$`)

// Pair is a certificate and its private key, both in PEM format.
type Pair struct {
	Cert, Key []byte
	Expires   time.Time
}

// CA is a certificate authority. It signs the certificates of nodes or of clients.
type CA struct {
	Pair
	signer tls.Certificate
}

// NewCA returns a new CA. Its name is unique, so that programs can tell the old CA from the new one while the
// CA is being replaced.
func NewCA(validFor time.Duration) (*CA, error) { return newCA("Chorale CA", validFor) }

func newCA(name string, validFor time.Duration) (*CA, error) {
	p, err := sign(nil, validFor, &x509.Certificate{
		Subject: pkix.Name{CommonName: name + " " + rand.Text()[:8]},
		IsCA:    true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
	if err != nil {
		return nil, err
	}
	return parseCA(p.Cert, p.Key)
}

func parseCA(cert, key []byte) (*CA, error) {
	signer, err := tls.X509KeyPair(cert, key)
	switch {
	case err != nil:
		return nil, err
	case !signer.Leaf.IsCA:
		return nil, fmt.Errorf("%q is not a CA", signer.Leaf.Subject)
	case time.Now().After(signer.Leaf.NotAfter):
		return nil, fmt.Errorf("it expired at %s", signer.Leaf.NotAfter.Format(time.RFC3339))
	}
	return &CA{Pair{cert, key, signer.Leaf.NotAfter}, signer}, nil
}

// Node returns a new node certificate. It is valid for api.NodeName, for loopback, and for the given host
// names and IP addresses.
//
// All nodes share the DNS name api.NodeName, which marks a certificate as a node's. A node both accepts connections and
// dials its peers, so the certificate has both usages.
func (ca *CA) Node(name string, validFor time.Duration, hosts ...string) (Pair, error) {
	c := leaf(name, x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
	hosts = append([]string{api.NodeName, "localhost", "127.0.0.1", "::1"}, hosts...)
	slices.Sort(hosts)
	for _, host := range slices.Compact(hosts) {
		if err := CheckHost(host); err != nil {
			return Pair{}, err
		}
		if ip := net.ParseIP(host); ip != nil {
			c.IPAddresses = append(c.IPAddresses, ip)
		} else {
			c.DNSNames = append(c.DNSNames, host)
		}
	}

	return sign(ca, validFor, c)
}

// Hosts returns the host names and IP addresses in a PEM certificate, except api.NodeName. It returns nil if the
// certificate is malformed.
func Hosts(cert []byte) []string {
	block, _ := pem.Decode(cert)
	if block == nil {
		return nil
	}
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil
	}

	hosts := slices.DeleteFunc(c.DNSNames, func(name string) bool { return name == api.NodeName })
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	return hosts
}

// CheckHost returns an error if a certificate can't name this host.
func CheckHost(host string) error {
	if net.ParseIP(host) == nil && !hostName.MatchString(host) {
		return fmt.Errorf("invalid host %q: want a host name or an IP address, without a port", host)
	}
	return nil
}

// Client returns a new client certificate with the given common name.
func (ca *CA) Client(name string, validFor time.Duration) (Pair, error) {
	return sign(ca, validFor, leaf(name, x509.ExtKeyUsageClientAuth))
}

func leaf(name string, usages ...x509.ExtKeyUsage) *x509.Certificate {
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: usages,
	}
}

// sign creates a key and a certificate that expires no later than the CA. If ca is nil, the certificate signs itself.
func sign(ca *CA, validFor time.Duration, c *x509.Certificate) (Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pair{}, err
	}

	now := time.Now().UTC().Truncate(time.Second)
	c.NotBefore = now.Add(-backdate)
	c.NotAfter = now.Add(validFor)
	c.BasicConstraintsValid = true

	parent, parentKey := c, any(key)
	if ca != nil {
		parent, parentKey = ca.signer.Leaf, ca.signer.PrivateKey
	}
	if c.NotAfter.After(parent.NotAfter) {
		c.NotAfter = parent.NotAfter
	}

	cert, err := x509.CreateCertificate(rand.Reader, c, parent, key.Public(), parentKey)
	if err != nil {
		return Pair{}, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	return Pair{
		Cert:    pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}),
		Key:     pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
		Expires: c.NotAfter,
	}, err
}
