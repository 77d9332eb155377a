package admin

import (
	"context"
	"crypto/x509"

	"chorale/api"
	"chorale/internal/certs"
)

// Revocation says which certificates to revoke. Certificates and Fingerprints can have 50 entries together.
type Revocation struct {
	Certificates []*x509.Certificate
	// A fingerprint is "key-" and the SHA-256 of a key's SubjectPublicKeyInfo, in 64 lowercase hex digits.
	Fingerprints []string
	// Node, if not "", adds all certificates that the node with this ID has used.
	Node string
	// Force revokes a certificate even if a member or this client uses it.
	Force bool
	// DryRun only checks the revocation, and returns what it would revoke.
	DryRun bool
}

// RevokeCertificates makes all nodes refuse the certificates, and all others with the same keys. Their open calls end.
// It returns the certificates, including those that were already revoked.
//
// The error is ErrRefused if a member or this client uses one of them, and nothing is revoked then. The call needs the
// admin right for **. The operate right is enough for certificates that nodes no longer use.
func (a *Admin) RevokeCertificates(ctx context.Context, r Revocation) (*api.RevokeCertificatesResponse, error) {
	q := &api.RevokeCertificatesRequest{NodeId: r.Node, Force: r.Force, DryRun: r.DryRun}
	for _, c := range r.Certificates {
		q.Certificates = append(q.Certificates, certs.Describe(c))
	}
	for _, fingerprint := range r.Fingerprints {
		q.Certificates = append(q.Certificates, &api.Certificate{Fingerprint: fingerprint})
	}
	return a.stub.RevokeCertificates(ctx, q)
}

// ReinstateCertificate undoes a revocation. The error is ErrRefused if the certificate isn't revoked. The call is never
// repeated.
func (a *Admin) ReinstateCertificate(ctx context.Context, fingerprint string) error {
	q := &api.ReinstateCertificateRequest{Fingerprint: fingerprint}
	_, err := a.stub.ReinstateCertificate(ctx, q)
	return err
}

// Certificates lists the certificates whose name, fingerprint or nodes contain a text. The limit applies to clients
// whose certificates aren't revoked. It can be up to 1,000, and 0 means 100. A node remembers its last 10,000 clients
// until it stops.
func (a *Admin) Certificates(ctx context.Context, search string, limit int) (*api.ListCertificatesResponse, error) {
	q := &api.ListCertificatesRequest{Search: search, Limit: uint32(min(uint64(limit), 1<<31))}
	return a.stub.ListCertificates(ctx, q)
}
