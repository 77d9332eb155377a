package certs

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"math"
	"strings"
	"time"

	"chorale/api"
)

// This file identifies certificates, so that operators can list and revoke them. The cluster revokes by fingerprint.

// maxNameBytes limits the result of Name. X.509 allows 64 characters, but a CA need not check that.
const maxNameBytes = 256

// Fingerprint identifies the public key of a certificate: "key-" and the SHA-256 of its SubjectPublicKeyInfo, in hex.
//
// A hash of the whole certificate wouldn't do. Its owner can turn an ECDSA signature into another valid one, and a CA
// can sign the same key again.
func Fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return "key-" + hex.EncodeToString(sum[:])
}

// Name returns the common name of a certificate, as valid UTF-8 of at most 256 bytes.
func Name(c *x509.Certificate) string {
	name := c.Subject.CommonName
	return strings.ToValidUTF8(name[:min(len(name), maxNameBytes)], "")
}

// Describe returns the fingerprint, the name and the expiry of a certificate.
func Describe(c *x509.Certificate) *api.Certificate {
	expires := int64(math.MaxInt64) // many devices have certificates until the year 9999
	if c.NotAfter.Before(time.Unix(0, expires)) {
		expires = c.NotAfter.UnixNano()
	}
	return &api.Certificate{Fingerprint: Fingerprint(c), Name: Name(c), ExpireTime: api.Timestamp(expires)}
}

// ParseLeaf returns the first certificate in a PEM text, which must be that of a node or a client.
func ParseLeaf(text []byte) (*x509.Certificate, error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err == nil && c.IsCA {
			return nil, errors.New(
				"this is the certificate of a CA: to stop trusting a CA, remove it from --tls-ca or --tls-client-ca")
		}
		return c, err
	}
	return nil, errors.New("no certificate found: want a file such as NAME.crt, in PEM format")
}
