package web

import (
	"cmp"
	"strings"

	"chorale/api"
	"chorale/node/service"
)

// This file serves /v1/certificates and /v1/revocations, which list TLS certificates, revoke them, and undo that.
// Fingerprints are made valid UTF-8, because protobuf couldn't otherwise encode the request for the leader.
//
// An exchange is one HTTP request, and x.name is the end of its path. unary authenticates the caller, and makes a call
// of package service, which checks the rights. Without force, it refuses to revoke a certificate that a member or the
// caller is using.

func (x *exchange) certificates() error {
	limit, err := x.number("limit", 1, maxListed)
	if err != nil {
		return err
	}

	q := &api.ListCertificatesRequest{Search: x.text("search"), Limit: uint32(limit)}
	return x.replyObject(unary(x, service.ListCertificates, q))
}

func (x *exchange) revokeCertificates() error {
	force, forceErr := x.flag("force")
	dryRun, dryRunErr := x.flag("dry_run")
	if err := cmp.Or(forceErr, dryRunErr); err != nil {
		return err
	}

	q := &api.RevokeCertificatesRequest{NodeId: x.text("node"), Force: force, DryRun: dryRun}
	for _, fingerprint := range x.query["fingerprint"] {
		q.Certificates = append(q.Certificates, &api.Certificate{Fingerprint: strings.ToValidUTF8(fingerprint, "?")})
	}
	return x.replyObject(unary(x, service.RevokeCertificates, q))
}

func (x *exchange) reinstateCertificate() error {
	q := &api.ReinstateCertificateRequest{Fingerprint: strings.ToValidUTF8(x.name, "?")}
	return x.done(unary(x, service.ReinstateCertificate, q))
}
